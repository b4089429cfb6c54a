package rabbit

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestOverflow_FullQueueKeepsConfirmedMessages(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		ch := rawChannel(t, url)
		for _, q := range []Queue{{MaxLength: 10}, {MaxBytes: 100}, {Kind: Classic, MaxLength: 10}, {Kind: Classic, MaxBytes: 100}} {
			p := &Publisher{Broker: b, RoutingKey: declared(t, b, url, q)}
			var confirmed []string
			for i := range 30 {
				body := fmt.Sprintf("%10d", i)
				if err := p.Publish(within(t), settle.Message{Body: []byte(body)}); err != nil {
					require.ErrorIs(t, err, errNack)
					break
				}
				confirmed = append(confirmed, body)
			}
			require.Less(t, len(confirmed), 30, "%+v", q)
			for i, d := range drain(t, ch, p.RoutingKey, len(confirmed)) {
				assert.Equal(t, confirmed[i], string(d.Body))
			}
		}
	})
}

func TestOverflow_ExistingDropHeadQueueFailsTheStart(t *testing.T) {
	t.Parallel()
	eachVersion(t, func(t *testing.T, url string) {
		b, _ := testBroker(t, url, nil)
		for _, c := range []struct {
			with Queue
			args amqp.Table
		}{
			{Queue{MaxLength: 10}, amqp.Table{"x-queue-type": "quorum", "x-max-length": int64(10)}},
			{Queue{MaxBytes: 10}, amqp.Table{"x-queue-type": "quorum", "x-max-length-bytes": int64(10)}},
		} {
			queue, _ := rawQueue(t, url, c.args)
			for name, start := range map[string]func(Queue) error{
				"Declare": func(q Queue) error {
					q.Name = queue
					return b.Declare(within(t), Topology{Queues: []Queue{q}})
				},
				"DeclareTopology": func(q Queue) error {
					_, err := openWarnings(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, Settings: q}, 0, "")
					return err
				},
				"UseExisting": func(q Queue) error {
					warnings, err := openWarnings(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, UseExisting: true, Settings: q}, 0, "")
					assert.NotContains(t, warnings, "oldest")
					return err
				},
			} {
				var config *settle.ConfigError
				require.ErrorAs(t, start(c.with), &config, name)
				assert.Contains(t, config.Fix, "rabbit.DropHead", name)
				assert.NotContains(t, config.Fix, "UseExisting", name)
				chosen := c.with
				chosen.Overflow = DropHead
				assert.NoError(t, start(chosen), name)
			}
			_, err := openWarnings(t, &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true, UseExisting: true}, 0, "")
			assert.NoError(t, err, "a source without a limit takes the queue as it is")
		}
	})
}

func TestOverflow_BroadcastQueueRejectsNoPublish(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	key := unique(t, url, "key")
	source := &BroadcastQueue{Broker: b, Bindings: []Binding{{Exchange: "amq.direct", Key: key}}, Settings: Queue{MaxLength: 1}}
	c, err := source.Open(within(t), registration(0, ""))
	require.NoError(t, err)
	defer c.Close(within(t))
	assert.NoError(t, (&Publisher{Broker: b, Exchange: "amq.direct", RoutingKey: key}).Publish(within(t), make([]settle.Message, 50)...))
}

func TestOverflow_InDefinitions(t *testing.T) {
	t.Parallel()
	b, _ := testBroker(t, "amqp://"+unusedAddr(t), nil)
	jobs := b.Jobs("jobs")
	jobs.Settings.MaxBytes = 1
	topology, err := jobs.Topology(settle.Options{DeadLetter: "jobs.dead", MaxCrashes: 1})
	require.NoError(t, err)
	topology.Queues = append(topology.Queues,
		Queue{Name: "length", MaxLength: 1},
		Queue{Name: "unbounded"},
		Queue{Name: "chosen", MaxLength: 1, Overflow: DropHead},
		Queue{Name: "routed", MaxLength: 1, DeadLetter: &DeadLetterRoute{Key: "jobs.dead"}})
	file, err := topology.Definitions("/", 4)
	require.NoError(t, err)
	var got definitions
	require.NoError(t, json.Unmarshal(file, &got))
	for _, q := range got.Queues {
		switch q.Name {
		case "jobs", "length":
			assert.Equal(t, "reject-publish", q.Arguments["x-overflow"], q.Name)
		case "unbounded", "chosen", "routed", "jobs.dead", "jobs.suspects":
			assert.NotContains(t, q.Arguments, "x-overflow", q.Name)
		}
		if strings.HasPrefix(q.Name, "jobs.") {
			assert.NotContains(t, q.Arguments, "x-max-length-bytes", "%s inherits no limit", q.Name)
		}
	}
}
