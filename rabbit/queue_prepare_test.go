package rabbit

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// briefJobs returns the result of Jobs with few delay levels, and deletes its objects afterwards.
func briefJobs(t *testing.T, b *Broker, url, name string) *QuorumQueue {
	jobs := b.Jobs(name)
	jobs.Delay = DelayLevels{Max: time.Second}
	topology, err := jobs.Topology(settle.Options{})
	require.NoError(t, err)
	for _, q := range topology.Queues {
		removeByName(t, url, q.Name)
	}
	for _, e := range topology.Exchanges {
		removeByName(t, url, e.Name)
	}
	return jobs
}

// Tests on rabbit-fault run one at a time.
func TestPrepare_WarnsOfScopesWithoutRoutingKeys(t *testing.T) {
	server := services.URL(t, services.RabbitFault)
	for pattern, warns := range map[string]bool{"*": true, "*/*": false} {
		b, log := testBroker(t, withoutLogin(t, server), func(c *Config) {
			c.Credentials = func(context.Context) (Credentials, error) {
				return Credentials{Password: signToken(time.Now().Add(time.Hour), pattern)}, nil
			}
		})
		require.NoError(t, briefJobs(t, b, server, unique(t, server, "jobs")).Prepare(within(t), settle.Options{}))
		assert.Equal(t, warns, strings.Contains(log.String(), "*/*/*"), "*/%s: %s", pattern, log)
	}
}

func TestJobs_WarnsIfThePreparedQueueHasNoSingleActiveConsumer(t *testing.T) {
	t.Parallel()
	eachVersion(t, warnsOfMissingSingleActive)
}

func warnsOfMissingSingleActive(t *testing.T, url string) {
	b, _ := testBroker(t, url, nil)
	settings := Queue{SingleActiveConsumer: true}
	for _, same := range []bool{false, true} {
		name := unique(t, url, "jobs")
		web := &QuorumQueue{Broker: b, Queue: name, DeclareTopology: true, UseExisting: true}
		if same {
			web.Settings = settings
		}
		require.NoError(t, web.Prepare(within(t), settle.Options{}))

		_, err := openWarnings(t, &QuorumQueue{Broker: b, Queue: name, DeclareTopology: true, UseExisting: true, Settings: settings}, 0, "")
		if same {
			assert.NoError(t, err)
		} else {
			assert.ErrorContains(t, err, "exists without x-single-active-consumer")
		}
	}
}
