package settle

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/settlemq/settle/internal/backoff"
)

// This file is what keeps a subscription from doing too much: its rate, and its rest after many failures.

// Rate is a rate limit for one subscription in one process. Messages beyond the limit stay in the
// queue. RabbitMQ and Pulsar still send up to Prefetch messages ahead, and held messages count too,
// so keep a custom Prefetch below ten minutes of messages.
type Rate struct {
	// PerSecond is the sustained number of deliveries per second. Zero means no limit.
	PerSecond float64
	// Burst is how many deliveries may start together after an idle period. The default is 100 ms
	// of messages, and at least one message or one batch.
	Burst int
}

// Breaker is a circuit breaker. It pauses a subscription after consecutive failures, so that
// messages do not spend their attempts while a dependency is unavailable.
//
// A failure is a Retry, a RetryAfter, a panic or the zero Outcome, on any worker. When the pause
// ends, one delivery is tried. If it fails, the pause doubles, up to ten times Pause. If it
// succeeds, the subscription continues normally. [Subscription.Resume] ends a pause early.
//
// The message whose Retry opened the breaker is redelivered after the pause, behind the trial
// message. In a FIFO queue table, it keeps its position and is the trial message.
//
// Prefetched messages stay in the process during a pause. Keep ten times Pause below the broker's
// timeout (consumer_timeout on RabbitMQ, 30 minutes by default; AckTimeout on Pulsar), or the
// broker redelivers them.
type Breaker struct {
	// After is the number of consecutive failures that opens the breaker. Zero disables it.
	After int
	// Pause is the length of the first pause. The default is 10 s.
	Pause time.Duration
}

const (
	defaultRest = 10 * time.Second
	longestRest = 10 // times Pause
)

// limiter returns what keeps to the rate, and lets a batch come as one; nil: there is no bound.
func (r Rate) limiter(batch int) *rate.Limiter {
	if r.PerSecond == 0 {
		return nil
	}
	burst := r.Burst
	if burst == 0 {
		burst = int(min(max(r.PerSecond/10, float64(batch)), maxAtOnce))
	}
	return rate.NewLimiter(rate.Limit(r.PerSecond), burst)
}

// checkLimits refuses what cannot be kept of them.
func (o *Options) checkLimits(refuse func(setting, reason, fix string)) {
	switch r := o.Rate; {
	case r.PerSecond < 0 || r.Burst < 0 || math.IsNaN(r.PerSecond):
		refuse("Rate", fmt.Sprintf("PerSecond %v with Burst %d is invalid", r.PerSecond, r.Burst), "use positive values, or zero for no limit")
	case r.PerSecond == 0 && r.Burst > 0:
		refuse("Rate", "Burst is set without PerSecond", "set PerSecond, or remove Burst")
	}
	switch b := o.Breaker; {
	case b.After < 0 || b.Pause < 0:
		refuse("Breaker", fmt.Sprintf("Pause %v with After %d is invalid", b.Pause, b.After), "use positive values, or zero for none")
	case b.After == 0 && b.Pause > 0:
		refuse("Breaker", "Pause is set without After", "set After to the number of consecutive failures that opens the breaker")
	}
}

// allowed waits until one more delivery may come. It reports false once ctx has ended.
func (sub *Subscription) allowed(ctx context.Context) bool {
	return sub.limiter == nil || sub.limiter.WaitN(ctx, 1) == nil
}

// atOnce returns how many deliveries, of as many as there is room for, may come with the one that was allowed. A whole group is not cut: the next waits for it.
func (s *session) atOnce(room int) int {
	if s.sub.limiter == nil || s.traits.Whole {
		return room
	}
	return min(room, 1+max(0, int(s.sub.limiter.Tokens())))
}

// came counts deliveries beyond the one that was allowed. The next waits until they are within the rate.
func (sub *Subscription) came(n int) {
	if sub.limiter != nil && n > 1 {
		sub.limiter.ReserveN(time.Now(), n-1)
	}
}

// breaker counts failures in a row. While it rests its workers get nothing, then one delivery at a time until a handler is content. The session
// stays as it is: nothing goes back, so that no attempt is spent or forgotten, and a handler that hangs keeps nobody waiting.
type breaker struct {
	Breaker

	mu       sync.Mutex // guards what follows; held over that of the intake
	prefetch int        // of the session
	failures int
	rests    int   // one after the other; above 0 deliveries go one at a time
	why      error // of the rest; nil: there is none, and what handlers say counts
	timer    *time.Timer
	ended    bool // with Run: there is nobody left to try
}

// begin sets the prefetch of a session that begins.
func (sub *Subscription) begin(prefetch int) {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.prefetch = prefetch; b.why != nil {
		sub.turns(StateOpen, StatePaused, nil, b.why)
		return
	}
	sub.intake.setLimit(prefetch)
}

// saw takes note of what a handler decided, of the one delivery that was tried or of any. It returns how long a rest lasts that begins, and why; nil: none does.
func (sub *Subscription) saw(one, failed bool, cause error) (rest time.Duration, why error) {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	if why = b.saw(&sub.intake, one, failed, cause); why == nil {
		return 0, nil
	}
	rest = b.rest()
	b.after(rest, sub.try)
	sub.turns(StateOpen, StatePaused, nil, why)
	return rest, why
}

// outlasts has a retry at once wait until the rest that began with it is over, so that another delivery is tried: the fault may be
// in this one alone. Where the source keeps an order it comes next all the same.
func (d decision) outlasts(rest, age time.Duration, t Traits) decision {
	if d.verdict.Action != ActionRetry || d.hold > 0 || d.verdict.Delay > 0 || t.Ordered {
		return d
	}
	return d.after(rest+firstPace, age, t)
}

// after has something done later, in the place of what was to be done before. The caller holds mu.
func (b *breaker) after(d time.Duration, do func()) {
	if b.timer != nil {
		b.timer.Stop()
	}
	if !b.ended {
		b.timer = time.AfterFunc(d, do)
	}
}

// end ends what is to be done later.
func (b *breaker) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.ended = true
	if b.timer != nil {
		b.timer.Stop()
	}
}

// saw is that of the subscription. The caller holds mu.
func (b *breaker) saw(q *intake, one, failed bool, cause error) error {
	switch {
	case b.why != nil, b.rests > 0 && !one: // who began before the rest says nothing of now
		return nil
	case !failed:
		if b.failures = 0; b.rests > 0 {
			b.rests = 0
			b.timer.Stop()
			q.allow(allowAll, b.prefetch)
		}
		return nil
	}
	if b.failures++; b.failures < b.After && b.rests == 0 {
		return nil
	}
	b.rests++
	b.why = fmt.Errorf("settle: circuit breaker open after %d failed deliveries; next trial in %v", b.failures, b.rest())
	if cause != nil {
		b.why = fmt.Errorf("%w; last error: %w", b.why, cause)
	}
	b.failures = 0
	q.allow(allowNone, 0)
	return b.why
}

// rest is how long one lasts.
func (b *breaker) rest() time.Duration {
	return cmp.Or(b.Pause, defaultRest) * backoff.Double(1, longestRest, b.rests-1)
}

// try ends a rest: one delivery goes. If its handler hangs another goes after as long as the rest was.
func (sub *Subscription) try() {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.why == nil {
		return
	}
	sub.turns(StatePaused, StateOpen, b.why, nil)
	b.why = nil
	sub.intake.allow(allowOne, b.prefetch)
	b.after(b.rest(), sub.tryAnother)
}

func (sub *Subscription) tryAnother() {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.why == nil && b.rests > 0 {
		sub.intake.passed()
		b.after(b.rest(), sub.tryAnother)
	}
}
