package rabbit

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// killAndStartServer first saves the server's registry of quorum queues. A single node otherwise loses
// the messages of a queue that was declared just before the kill (name_not_registered).
func killAndStartServer(t *testing.T) {
	services.Ctl(t, services.RabbitFault, "eval", "[dets:sync(Table) || Table <- dets:all()].")
	services.Kill(t, services.RabbitFault)
	services.Start(t, services.RabbitFault)
}

func TestDelayLevels_SurviveServerKill(t *testing.T) {
	services.TestAll(t)
	retryAcrossFault(t, []string{services.URL(t, services.RabbitFault)}, func(string) {
		killAndStartServer(t)
	})
}

// The node that leads the highest level stays down until all messages have returned.
func TestDelayLevels_SurviveNodeLoss(t *testing.T) {
	services.TestAll(t)
	faults.Exclusive(t, string(services.RabbitCluster))
	retryAcrossFault(t, services.URLs(t, services.RabbitCluster), func(level string) {
		leader := leaderOf(t, []services.Service{services.RabbitA, services.RabbitB, services.RabbitC}, level)
		t.Cleanup(func() { services.Start(t, leader) })
		services.Kill(t, leader)
	})
}

// retryAcrossFault retries messages after up to 30 s, and calls fault with the highest level while
// they wait. Every message must return as a later attempt, and none early.
func retryAcrossFault(t *testing.T, urls []string, fault func(level string)) {
	const messages = 300
	l := DelayLevels{Max: 30 * time.Second}
	name := unique(t, urls[0], "q")
	for _, level := range l.topology(name).Queues {
		removeByName(t, urls[0], level.Name)
	}
	q := &QuorumQueue{Broker: newBroker(t, urls...), Queue: name, DeclareTopology: true, Delay: l}
	var mu sync.Mutex // guards due and returned
	due := make(map[string]time.Time)
	returned := make(map[string]bool)
	s := serve(t, q, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		mu.Lock()
		defer mu.Unlock()
		if len(Deaths(d)) > 0 {
			assert.False(t, time.Now().Before(due[d.ID]), "message %s is early", d.ID)
			assert.Greater(t, d.Attempt, 1)
			returned[d.ID] = true
			return settle.Ack()
		}
		n, _ := strconv.Atoi(d.ID)
		delay := l.Max * time.Duration(n+1) / messages
		if due[d.ID].IsZero() { // the fault may have lost the ack of the original
			due[d.ID] = time.Now().Add(delay)
		}
		return settle.RetryAfter(delay, errFault)
	})
	s.opened(1)
	msgs := make([]settle.Message, messages)
	for i := range msgs {
		msgs[i].ID = strconv.Itoa(i)
	}
	require.NoError(t, (&Publisher{Broker: q.Broker, RoutingKey: name}).Publish(within(t), msgs...))
	s.awaitSettled(messages)
	fault(levelName(name, l.levels()-1))
	require.Eventually(t, func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(returned) == messages
	}, faultTimeout, 50*time.Millisecond, "all messages return")
	assert.NotContains(t, s.log.String(), "came back before its delay was over")
}
