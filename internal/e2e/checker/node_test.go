package checker

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// One of three nodes is killed, and stays down.
func TestApp_SurvivesLossOfNode(t *testing.T) {
	services.TestAll(t)
	t.Run("quorum", func(t *testing.T) {
		faults.Exclusive(t, string(services.RabbitCluster))
		checkFault(t, onQuorum, services.RabbitCluster, func(w *workload) func() {
			kill(services.RabbitA)(w)
			return func() {}
		})
	})
	t.Run("kafka", func(t *testing.T) {
		faults.Exclusive(t, string(services.KafkaCluster))
		checkFault(t, onKafka, services.KafkaCluster, func(w *workload) func() {
			coordinator := kadm.NewClient(w.kafka).FindGroupCoordinators(t.Context(), w.Name)[w.Name]
			require.NoError(t, coordinator.Err)
			nodes := []services.Service{services.KafkaA, services.KafkaB, services.KafkaC}
			kill(nodes[coordinator.NodeID%3])(w) // the node after the coordinator
			return func() {}
		})
	})
}
