package settle

import (
	"cmp"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/backoff"
)

// Breaker is a circuit breaker. It pauses a subscription after consecutive failures, so that
// messages do not spend their attempts while a dependency is unavailable.
//
// A failure is a Retry, a RetryAfter, a panic or the zero Outcome, on any worker. A delivery that was
// cancelled, or has lost its lease or session, does not count. When the pause ends, one delivery is
// tried. If it fails, the pause doubles, up to ten times Pause. If it succeeds, the subscription
// continues normally. [Subscription.Resume] ends a pause early.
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
	defaultBreakerPause = 10 * time.Second
	maxPauseFactor      = 10 // the longest pause, as a multiple of Breaker.Pause
)

// breaker is the circuit breaker of a subscription. While it is open, the workers get no
// deliveries. After the pause it is half-open: they get one trial delivery at a time until one
// succeeds.
//
// The session stays open and nothing is released. So no attempt is spent or reset, and a hanging
// handler blocks nothing.
type breaker struct {
	Breaker

	mu       sync.Mutex // guards the fields below; locked before intake.mu
	prefetch int        // of the current session
	failures int
	trips    int   // consecutive openings; zero while the breaker is closed
	openErr  error // why the breaker is open; nil while it is closed or half-open
	timer    *time.Timer
	stopped  bool // the subscription has ended, so no timer is started
}

// applyPrefetch sets the prefetch of a starting session. While the breaker is open, it takes effect
// with the next trial.
func (sub *Subscription) applyPrefetch(prefetch int) {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	b.prefetch = prefetch
	if b.openErr != nil {
		sub.swapState(StateOpen, StatePaused, nil, b.openErr)
		return
	}
	sub.intake.setLimit(prefetch)
}

// wasTakenAway reports whether a delivery has failed because its lease or its session was lost. That says
// nothing about the handler's dependencies. A step can find out before the source cancels the handler.
func (d *Delivery) wasTakenAway(cause error) bool {
	return d.state.sess.isLost.Load() || d.leaseLoss() != nil || errors.Is(cause, ErrLeaseLost)
}

// recordOutcome counts a handler's outcome in the breaker. trial reports whether the delivery was a
// trial. If the outcome opens the breaker, it returns the pause and the reason, and otherwise a nil
// error.
func (sub *Subscription) recordOutcome(trial, failed bool, cause error) (openFor time.Duration, why error) {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	if why = b.record(&sub.intake, trial, failed, cause); why == nil {
		return 0, nil
	}
	openFor = b.pauseLength()
	b.schedule(openFor, sub.startTrial)
	sub.swapState(StateOpen, StatePaused, nil, why)
	return openFor, why
}

// schedule calls do after d, replacing any scheduled call. The caller holds mu.
func (b *breaker) schedule(d time.Duration, do func()) {
	if b.timer != nil {
		b.timer.Stop()
	}
	if !b.stopped {
		b.timer = time.AfterFunc(d, do)
	}
}

// stop cancels the scheduled call and prevents new ones.
func (b *breaker) stop() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.stopped = true
	if b.timer != nil {
		b.timer.Stop()
	}
}

// record counts an outcome, and returns the reason if it opens the breaker. The caller holds mu.
func (b *breaker) record(q *intake, trial, failed bool, cause error) error {
	switch {
	case b.openErr != nil, b.trips > 0 && !trial: // ignore handlers that started before the breaker opened
		return nil
	case !failed:
		b.failures = 0
		if b.trips > 0 {
			b.trips = 0
			b.timer.Stop()
			q.setMode(dispatchAll, b.prefetch)
		}
		return nil
	}
	if b.failures++; b.failures < b.After && b.trips == 0 {
		return nil
	}
	b.trips++
	b.openErr = fmt.Errorf("settle: circuit breaker open after %d failed deliveries; next trial in %v", b.failures, b.pauseLength())
	if cause != nil {
		b.openErr = fmt.Errorf("%w; last error: %w", b.openErr, cause)
	}
	b.failures = 0
	q.setMode(dispatchNone, 0)
	return b.openErr
}

// pauseLength returns the length of the current pause. The caller holds mu.
func (b *breaker) pauseLength() time.Duration {
	return cmp.Or(b.Pause, defaultBreakerPause) * backoff.Double(1, maxPauseFactor, b.trips-1)
}

// startTrial makes an open breaker half-open, which lets one delivery through. If its handler
// hangs, nextTrial lets another through after the length of the pause.
func (sub *Subscription) startTrial() {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.openErr == nil {
		return
	}
	sub.swapState(StatePaused, StateOpen, b.openErr, nil)
	b.openErr = nil
	sub.intake.setMode(dispatchTrial, b.prefetch)
	b.schedule(b.pauseLength(), sub.nextTrial)
}

func (sub *Subscription) nextTrial() {
	b := &sub.breaker
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.openErr == nil && b.trips > 0 {
		sub.intake.endTrial()
		b.schedule(b.pauseLength(), sub.nextTrial)
	}
}
