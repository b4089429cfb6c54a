package move

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/outbox"
)

// A receipt must match every copy that a broker or settle makes of a message.
func TestMiddleware_SkipsRetriedAndRedrivenCopies(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		q := prepared(t, broker)
		box := newWatchedBox(t)
		box.record(t, "", "", "1")
		seen := new(journal)
		var calls, deliveries atomic.Int32
		marking := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome {
			calls.Add(1)
			return settle.Ack()
		})
		a := newBase(t)
		a.Runtime.Add(&outbox.Relay{Box: box.Box, Publisher: q, Done: outbox.OnMark, Pause: time.Hour, StartTimeout: patience()})
		a.Consume(q, 1, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			o := marking(ctx, d)
			switch deliveries.Add(1) {
			case 1:
				return settle.RetryAfter(time.Second, errors.New("again"))
			case 2:
				return settle.DeadLetter(errors.New("again"))
			}
			seen.add("redriven")
			return o
		})
		run(t, a)
		dead, err := deadletter.Of(a.Runtime.Subscriptions()[0])
		require.NoError(t, err)
		redriveUntil(t, dead, deadletter.Filter{}, seen, "redriven")
		assert.EqualValues(t, 1, calls.Load())
	})
}
