package rabbit

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// A session that ends before it handles a message has no ack to withhold. The queue must still serve
// the consumers that follow, in order.
func TestHandover_WithoutAnAckLeavesNoDeadConsumer(t *testing.T) {
	t.Parallel()
	for name, startsPaused := range map[string]bool{"starts paused": true, "has a standby": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const n, prefetch = 20, 4
			url := services.URL(t, services.Rabbit)
			b, _ := testBroker(t, url, nil)
			source := &QuorumQueue{Broker: b, Queue: unique(t, url, "q"), DeclareTopology: true, Settings: Queue{SingleActiveConsumer: true}}
			p := &deployment{t: t, source: source, options: settle.Options{Prefetch: prefetch}}
			publishN(t, b, source, p.options, n)

			idle, err := source.Open(within(t), settle.Registration{Workers: 1, Prefetch: prefetch, Batch: 1, Logger: b.logger, Notify: func(settle.Notice) {}})
			require.NoError(t, err)
			if !startsPaused {
				_, err := idle.Receive(within(t), make([]*settle.Delivery, 1))
				require.NoError(t, err)
				standby := serve(t, source, p.options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					p.seen.next(d)
					return settle.Ack()
				})
				standby.opened(1)
				defer standby.stop()
			}
			require.NoError(t, idle.Stop(within(t)))
			require.NoError(t, idle.Close(within(t)))

			p.finish(n)
			assert.Equal(t, numbers(0, n), ids(p.seen.deliveries()))
			if startsPaused {
				p.noAttemptSpent()
			}
		})
	}
}
