package rabbit

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestConsumerTimeout_OfTheQueueOverridesTheServers(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b := newBroker(t, url)
	const own = 4 * time.Hour
	existing, _ := rawQueue(t, url, amqp.Table{"x-queue-type": "quorum", timeoutArgument: own.Milliseconds()})
	long := Queue{Arguments: map[string]any{timeoutArgument: own.Milliseconds()}}
	for name, q := range map[string]*QuorumQueue{
		"existing": {Broker: b, Queue: existing},
		"declared": {Broker: b, Queue: unique(t, url, "declared"), DeclareTopology: true, Settings: long},
	} {
		t.Run(name, func(t *testing.T) {
			r := registration(0, "")
			r.Timeout = time.Hour
			session, err := q.Open(within(t), r)
			require.NoError(t, err)
			assert.Equal(t, own, session.Traits().LongestDelay)
			require.NoError(t, session.Close(within(t)))

			r.Timeout = own + time.Minute
			_, err = q.Open(within(t), r)
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.Contains(t, config.Fix, timeoutArgument)

			// ConsumerTimeout may stand for a policy, which a longer argument does not override.
			q.ConsumerTimeout = time.Minute
			r.Timeout = time.Hour
			_, err = q.Open(within(t), r)
			require.ErrorAs(t, err, &config)
			assert.Contains(t, config.Fix, "ConsumerTimeout")
		})
	}
}

func TestConsumerTimeout_OfTheQueueNeedsAServerThatAppliesIt(t *testing.T) {
	s := settings{
		state:         new(sourceState),
		queueSettings: Queue{Arguments: map[string]any{timeoutArgument: time.Hour.Milliseconds()}},
	}
	assert.Equal(t, 30*time.Minute, s.traits(version{3, 11, 0}).LongestDelay)
	assert.Equal(t, time.Hour, s.traits(version{3, 12, 0}).LongestDelay)
}

func TestConsumerTimeout_IsTheLowerOfPolicyAndArgument(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.putPolicy("policy", "minute", `^short\.|\.suspects$`, `{"consumer-timeout":60000}`)
	a.putPolicy("policy", "day", `^long\.`, `{"consumer-timeout":86400000}`)
	b, _ := testBroker(t, a.guest(), a.withManagement())
	b.management.openWait = patience
	quorum := func(name string, argument time.Duration) *QuorumQueue {
		q := &QuorumQueue{Broker: b, Queue: name, DeclareTopology: true}
		if argument > 0 {
			q.Settings.Arguments = map[string]any{timeoutArgument: argument.Milliseconds()}
		}
		return q
	}
	for name, c := range map[string]struct {
		source     settle.Source
		timeout    time.Duration
		maxCrashes int
		fix        string // empty if it starts
	}{
		"policy":                 {quorum("short.plain", 0), 2 * time.Minute, 0, `policy "minute"`},
		"longer argument":        {quorum("short.argument", time.Hour), 2 * time.Minute, 0, `policy "minute"`},
		"shorter argument":       {quorum("long.argument", time.Minute), 2 * time.Minute, 0, timeoutArgument},
		"within the policy":      {quorum("short.within", 0), time.Minute, 0, ""},
		"raised by the policy":   {quorum("long.plain", 0), time.Hour, 0, ""},
		"none on classic queues": {&ClassicQueue{Broker: b, Queue: "short.classic", DeclareTopology: true}, time.Hour, 0, ""},
		"of the crash queue":     {quorum("crashes", 0), 2 * time.Minute, 2, `policy "minute"`},
	} {
		t.Run(name, func(t *testing.T) {
			r := registration(5, "dead")
			r.JobTimeout = c.timeout
			r.MaxCrashes = c.maxCrashes
			session, err := c.source.Open(within(t), r)
			if err == nil {
				require.NoError(t, session.Close(within(t)))
			}
			if c.fix == "" {
				require.NoError(t, err)
				return
			}
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.Equal(t, "job.Timeout", config.Setting)
			assert.Contains(t, config.Fix, c.fix)
			assert.False(t, config.Transient)
		})
	}
}

// The policy is unknown at start. Once the API shows it, it is reported, and no further session opens
// until it is raised.
func TestConsumerTimeout_OfAPolicyThatIsReadLater(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, _ := rawQueue(t, url, quorumArgs())
	var timeout, requests atomic.Int64
	timeout.Store(time.Minute.Milliseconds())
	b, _ := testBroker(t, url, withFakeManagement(t, func(w http.ResponseWriter, r *http.Request) {
		switch definition := fmt.Sprintf(`{"consumer-timeout":%d}`, timeout.Load()); {
		case requests.Add(1) == 1:
			w.WriteHeader(http.StatusServiceUnavailable)
		case strings.HasPrefix(r.URL.Path, "/api/queues"):
			fmt.Fprintf(w, `{"items":[{"name":%q,"type":"quorum","policy":"late","effective_policy_definition":%s}]}`, queue, definition)
		case strings.HasPrefix(r.URL.Path, "/api/policies"):
			fmt.Fprintf(w, `[{"name":"late","pattern":".*","definition":%s}]`, definition)
		default:
			fmt.Fprint(w, "[]")
		}
	}))
	b.management.openWait = patience
	q := &QuorumQueue{Broker: b, Queue: queue}
	var isReported atomic.Bool
	r := registration(0, "")
	r.Timeout = 2 * time.Minute
	r.Notify = func(n settle.Notice) {
		if n.Err != nil && strings.Contains(n.Err.Error(), "consumer-timeout redelivers") {
			isReported.Store(true)
		}
	}
	session, err := q.Open(within(t), r)
	require.NoError(t, err)
	eventually(t, isReported.Load, "the policy is reported")
	require.NoError(t, session.Close(within(t)))
	_, err = q.Open(within(t), r)
	require.ErrorContains(t, err, `policy "late"`)

	timeout.Store(time.Hour.Milliseconds())
	session, err = q.Open(within(t), r)
	require.NoError(t, err)
	assert.Equal(t, time.Hour, session.Traits().LongestDelay)
	require.NoError(t, session.Close(within(t)))
}
