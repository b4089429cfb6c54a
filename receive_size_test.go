package settle

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/ctxtime"
)

// claimLoad counts the work of a subscription with 100 workers in one second of fake time.
type claimLoad struct{ handled, claims, mostClaimed int64 }

// runClaims consumes an endless queue whose claims take 0.5 ms, and 50 µs more for each row.
func runClaims(t *testing.T, handling time.Duration) (load claimLoad) {
	const workers = 100
	var handled, claims, claimed, mostClaimed atomic.Int64
	f := newFake("queue", Traits{Prefetch: workers, Receivers: 2})
	f.settle = func(context.Context, *fakeConsumer, []Settlement) {}
	f.receive = func(ctx context.Context, _ *fakeConsumer, buf []*Delivery) (int, error) {
		claims.Add(1)
		mostClaimed.Store(max(mostClaimed.Load(), claimed.Add(int64(len(buf)))))
		if !ctxtime.Sleep(ctx, 500*time.Microsecond+time.Duration(len(buf))*50*time.Microsecond) {
			return 0, ctx.Err()
		}
		return copy(buf, deliveries(make([]string, len(buf))...)), nil
	}
	withSource(t, f, Options{Workers: workers}, func(ctx context.Context, _ *Delivery) Outcome {
		ctxtime.Sleep(ctx, handling)
		handled.Add(1)
		claimed.Add(-1)
		return Ack()
	}, func(t *testing.T, _ *fakeSource, _ *running, _ *recorder) {
		ctxtime.Sleep(t.Context(), time.Second)
		load = claimLoad{handled.Load(), claims.Load(), mostClaimed.Load()}
	})
	assert.LessOrEqual(t, load.mostClaimed, int64(workers), "nothing is claimed without an idle worker")
	return load
}

func TestReceiveSize_SpreadsWorkersWithSlowHandlers(t *testing.T) {
	load := runClaims(t, 10*time.Millisecond)
	assert.Greater(t, load.handled, int64(8000), "workers that wait for one large claim handle about 7,500")
	assert.Less(t, load.claims, load.handled/5, "claims are not tiny")
}

func TestReceiveSize_DoesNotSplitClaimsForFastHandlers(t *testing.T) {
	z := newReceiveSizer(&Traits{Prefetch: 100, MaxReceive: 512}, &Registration{Workers: 100, Batch: 1})
	z.receiving.Store(int64(3 * time.Millisecond))
	z.handling.Store(int64(time.Millisecond))
	assert.Equal(t, 100, z.limit(100))
	z.handling.Store(int64(9 * time.Millisecond))
	assert.Equal(t, 25, z.limit(100))
}
