package rabbit

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A message published with a Delay arrives after the delay, unchanged and as attempt 1.
func TestPublish_WithDelay(t *testing.T) {
	t.Parallel()
	const delay = 300 * time.Millisecond
	for name, w := range map[string]WaitQueue{"one wait queue": {}, "one for each delay": {PerDelay: true}} {
		t.Run(name, func(t *testing.T) {
			if w.PerDelay {
				services.Extended(t)
			}
			eachServer(t, func(t *testing.T, server string) {
				b, _ := testBroker(t, server, nil)
				queue := unique(t, server, "q")
				handled := make(chan *settle.Delivery, 1)
				s := serve(t, &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: w}, settle.Options{}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					handled <- d
					return settle.Ack()
				})
				s.opened(1)
				p := &Publisher{Broker: b, RoutingKey: queue, Delay: w, DropUnroutable: true}
				began := time.Now()
				require.NoError(t, p.Publish(within(t), settle.Message{ID: "m-1", Key: "customer", Type: "order.created", Delay: delay, Expires: time.Hour}))
				select {
				case d := <-handled:
					assert.GreaterOrEqual(t, time.Since(began), delay)
					assert.Equal(t, []string{"m-1", "customer", "order.created"}, []string{d.ID, d.Key, d.Type})
					assert.Equal(t, 1, d.Attempt)
					assert.WithinDuration(t, began.Add(time.Hour), d.Expires, time.Minute)
				case <-time.After(patience):
					require.Fail(t, "the message did not arrive")
				}
			})
		})
	}
}

// A delayed message fails if Publisher.Delay or the target queue is missing. The error names the
// missing setting or queue.
func TestPublish_DelayWithoutWaitQueue(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		queue, raw := rawQueue(t, server, nil)
		b, _ := testBroker(t, server, nil)
		late := settle.Message{To: queue, Delay: time.Minute}
		for says, p := range map[string]*Publisher{
			"set Publisher.Delay":                  {Broker: b},
			`queue "` + queue + `.retry" of queue`: {Broker: b, Delay: WaitQueue{}, DropUnroutable: true},
		} {
			err := p.Publish(within(t), late, settle.Message{To: queue})
			require.ErrorContains(t, err, says)
			assert.True(t, settle.IsPermanent(err))
			drain(t, raw, queue, 1) // the other message
		}
		late.To = queue + ".none"
		require.ErrorContains(t, (&Publisher{Broker: b, Delay: WaitQueue{PerDelay: true}}).Publish(within(t), late), queue+".none", "the destination queue must exist")

		var config *settle.ConfigError
		for _, p := range []*Publisher{{Broker: b, Delay: NoDelay{}}, {Broker: b, Delay: WaitQueue{}, Exchange: "amq.topic"}} {
			require.ErrorAs(t, p.Publish(within(t), late), &config)
			assert.Equal(t, "Delay", config.Setting)
		}
	})
}

// After the wait queue is deleted, one Publish fails with retryable errors, and the next one
// redeclares the queue.
func TestPublish_RedeclaresWaitQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		queue, raw := rawQueue(t, server, nil)
		b, _ := testBroker(t, server, nil)
		p := &Publisher{Broker: b, RoutingKey: queue, Delay: WaitQueue{PerDelay: true}}
		late := settle.Message{Delay: time.Minute}
		wait := queue + ".retry.60000"
		t.Cleanup(func() { _, _ = raw.QueueDelete(wait, false, false, false) })
		require.NoError(t, p.Publish(within(t), late))
		_, err := raw.QueueDelete(wait, false, false, false)
		require.NoError(t, err)
		for i, err := range settle.PublishErrors(p.Publish(within(t), late, late, late), 3) {
			require.ErrorIs(t, err, settle.ErrUnroutable)
			assert.False(t, settle.IsPermanent(err), "message %d can be sent again: %v", i, err)
		}
		require.NoError(t, p.Publish(within(t), late, late, late))
		eventually(t, func() bool { return ready(t, raw, wait) == 3 }, "all three messages are in the wait queue")
	})
}
