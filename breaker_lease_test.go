package settle

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
)

func TestBreaker_IgnoresFailuresFromLostLease(t *testing.T) {
	started := make(chan *Delivery, 1)
	handler := func(ctx context.Context, d *Delivery) Outcome {
		if d.ID == "finds out itself" {
			return Retry(fmt.Errorf("storing a step: %w", ErrLeaseLost))
		}
		started <- d
		<-ctx.Done()
		return Retry(ctx.Err())
	}
	o := Options{Breaker: Breaker{After: 1}, NoPacing: true}
	withSubscription(t, Traits{}, o, handler, func(t *testing.T, f *fakeSource, r *running, sub *Subscription) {
		f.session(1).incoming <- deliveries("is notified")
		f.notify(Notice{Kind: NoticeLeaseLost, Delivery: <-started})
		synctest.Wait()
		assert.Equal(t, StateOpen, sub.Status().State)

		f.session(1).incoming <- deliveries("finds out itself")
		synctest.Wait()
		assert.Equal(t, StateOpen, sub.Status().State)
		assert.NoError(t, r.stop())
	})
}
