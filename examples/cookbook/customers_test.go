package cookbook

import (
	"context"
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/settlemq/settle"
)

// eachCustomer limits the rate per customer. A message over the limit is retried when its turn comes.
func eachCustomer(perSecond rate.Limit) settle.Middleware {
	var mu sync.Mutex
	limits := make(map[string]*rate.Limiter)
	wait := func(customer string) time.Duration {
		mu.Lock()
		defer mu.Unlock()
		maps.DeleteFunc(limits, func(_ string, l *rate.Limiter) bool { return l.Tokens() >= 1 }) // forget idle customers
		if limits[customer] == nil {
			limits[customer] = rate.NewLimiter(perSecond, 1)
		}
		return limits[customer].Reserve().Delay()
	}
	return func(next settle.Handler) settle.Handler {
		return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 { // a retry has already waited for its turn
				if left := wait(d.Key); left > 0 {
					return settle.RetryAfter(left, nil)
				}
			}
			return next(ctx, d)
		}
	}
}
