package settle

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

// Rate is a rate limit for one subscription in one process. Messages beyond the limit stay in the
// queue. Brokers still send up to Prefetch messages ahead, and held messages count too,
// so keep a custom Prefetch below ten minutes of messages.
type Rate struct {
	// PerSecond is the sustained number of deliveries per second. Zero means no limit.
	PerSecond float64
	// Burst is how many deliveries may start together after an idle period. The default is 100 ms
	// of messages, and at least one message or one batch.
	Burst int
}

// limiter returns the rate limiter, or nil if there is no limit. The default burst fits one batch.
func (r Rate) limiter(batch int) *rate.Limiter {
	if r.PerSecond == 0 {
		return nil
	}
	burst := r.Burst
	if burst == 0 {
		burst = int(min(max(r.PerSecond/10, float64(batch)), maxInFlight))
	}
	return rate.NewLimiter(rate.Limit(r.PerSecond), burst)
}

// waitRate waits for a token for one delivery. It returns false if ctx ends first.
func (sub *Subscription) waitRate(ctx context.Context) bool {
	return sub.limiter == nil || sub.limiter.WaitN(ctx, 1) == nil
}

// receiveLimit returns how many deliveries, up to capacity, the rate allows in one Receive after
// waitRate. A Whole group is not cut short; the next Receive waits longer instead.
func (s *session) receiveLimit(capacity int) int {
	if s.sub.limiter == nil || s.traits.Whole {
		return capacity
	}
	return min(capacity, 1+max(0, int(s.sub.limiter.Tokens())))
}

// chargeRate takes the tokens for n received deliveries, of which waitRate has paid for one. The
// next waitRate waits off any debt.
func (sub *Subscription) chargeRate(n int) {
	if sub.limiter != nil && n > 1 {
		sub.limiter.ReserveN(time.Now(), n-1)
	}
}
