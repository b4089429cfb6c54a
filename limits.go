package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/settlemq/settle/internal/backoff"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/gate"
)

// This file limits a subscription. The rate limit and the circuit breaker are local to the process.
// Shared limits come from Runtime.Control, whose permits are acquired and released around each
// handler call.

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
	defaultBreakerPause = 10 * time.Second
	maxPauseFactor      = 10 // the longest pause, as a multiple of Breaker.Pause
)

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

// checkLimits validates Rate and Breaker.
func (o *Options) checkLimits(invalid func(setting, reason, fix string)) {
	switch r := o.Rate; {
	case r.PerSecond < 0 || r.Burst < 0 || math.IsNaN(r.PerSecond):
		invalid("Rate", fmt.Sprintf("PerSecond %v with Burst %d is invalid", r.PerSecond, r.Burst), "use positive values, or zero for no limit")
	case r.PerSecond == 0 && r.Burst > 0:
		invalid("Rate", "Burst is set without PerSecond", "set PerSecond, or remove Burst")
	}
	switch b := o.Breaker; {
	case b.After < 0 || b.Pause < 0:
		invalid("Breaker", fmt.Sprintf("Pause %v with After %d is invalid", b.Pause, b.After), "use positive values, or zero for none")
	case b.After == 0 && b.Pause > 0:
		invalid("Breaker", "Pause is set without After", "set After to the number of consecutive failures that opens the breaker")
	}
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

// afterBreakerPause delays the immediate retry that opened the breaker until after the pause.
// Another message is then the trial, because this one may be a poison message. An Ordered source
// redelivers it first anyway, so there it gets no delay.
func (d decision) afterBreakerPause(openFor, age time.Duration, t Traits) decision {
	if d.verdict.Action != ActionRetry || d.hold > 0 || d.verdict.Delay > 0 || t.Ordered {
		return d
	}
	return d.withDelay(openFor+firstPace, age, t)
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

// Control pauses and limits subscriptions across processes. Set [Runtime].Control to the result of
// control.New in package sqlq/control, which is the only implementation.
type Control interface {
	// Join is called by Run for each subscription.
	Join(ctx context.Context, m gate.Member[*Delivery]) (gate.Gate[*Delivery], error)
}

// Exclusion selects messages by the value of one field. See [Traits].Exclude.
type Exclusion struct {
	// Header names the header to compare, with [HeaderType] for Message.Type. If it is empty,
	// Message.Key is compared.
	Header string
	// Values are the excluded values, as [Headers.Get] formats them. None of them is empty.
	Values []string
}

// joinControl connects the subscription to control, retrying until ctx ends. control may be nil.
func (sub *Subscription) joinControl(ctx context.Context, control Control) error {
	if control == nil {
		return nil
	}
	member := gate.Member[*Delivery]{
		Queue: sub.place.ControlName(), Workers: sub.reg.Workers, Batch: sub.reg.Batch, Logger: sub.logger,
		Pause:    sub.pause.setShared,
		Throttle: sub.intake.setThrottle,
		Revoke:   func(d *Delivery) { d.endContext(ErrPermitLost) },

		Subscription: sub, Load: sub.load, Watch: &sub.watch,
	}
	if sub.place.Control == "" {
		member.Former = sub.place.spelledName()
		member.IsSpelling = sub.place.isSpelling
	}
	for failures := 1; ; failures++ {
		g, err := control.Join(ctx, member)
		if err == nil {
			for _, w := range sub.workers {
				w.pass = g.Pass()
			}
			sub.mu.Lock()
			defer sub.mu.Unlock()
			sub.gate = g
			return nil
		}
		if isFatalConfigError(err) {
			return err
		}
		sub.setState(StateOpening, nil, err)
		if !ctxtime.Sleep(ctx, sub.reportOpenFailure(ctx, err, failures, true)) {
			return errors.Join(err, ctx.Err())
		}
	}
}

// load implements [gate.Member].Load.
func (sub *Subscription) load() (busy int, breaker bool) {
	for _, w := range sub.workers {
		if w.owner.Load() != ownerNone {
			busy++
		}
	}
	sub.breaker.mu.Lock()
	defer sub.breaker.mu.Unlock()
	return busy, sub.breaker.trips > 0
}

// countSettled adds the final result of a delivery to the reports of Runtime.Control.
func (sub *Subscription) countSettled(d *Delivery, err error) {
	if sub.gate != nil {
		s := &d.state
		sub.gate.Count(gate.Settled{Type: d.Type, Action: uint8(s.verdict.Action), Failed: err != nil, Duration: s.duration, Policy: s.policy.Load()})
	}
}

// describeToGate describes a session that is starting to the gate.
func (s *session) describeToGate() {
	if s.sub.gate == nil {
		return
	}
	t := &s.traits
	lanes := s.sub.lanes.key != nil
	described := gate.Session{
		Ordered:   lanes || t.Sequential && s.sub.reg.Workers == 1 || t.Ordered && (t.Sequential || !t.Snoozes),
		Impatient: t.BlocksWriters,
	}
	// Skipping one message of a lane would let the next overtake it.
	if exclude := t.Exclude; exclude != nil && t.Snoozes && (!described.Ordered || described.Impatient) {
		described.Exclude = func(all []gate.Exclusion) {
			public := make([]Exclusion, len(all))
			for i, e := range all {
				public[i] = Exclusion(e)
			}
			exclude(public)
		}
	}
	s.sub.gate.Use(described)
}

// admission is the context under which the deliveries of a session wait for permits.
type admission struct {
	ctx  context.Context
	stop context.CancelFunc
}

// admitUntil makes deliveries wait for permits until ctx or the session ends, or stop is called.
func (s *session) admitUntil(ctx context.Context) (stop func()) {
	a := new(admission)
	a.ctx, a.stop = context.WithCancel(s.ctx.Context)
	s.admission.Store(a)
	unwatch := context.AfterFunc(ctx, a.stop)
	return func() {
		unwatch()
		a.stop()
	}
}

// admit acquires permits for the deliveries in active[from:to] that the handler should see. It
// decides the others, so that skip reports them. The permits last until submit or the next call.
func (w *worker) admit(from, to int) {
	w.pass.Release()
	w.requests = w.requests[:0]
	at := make([]int, 0, 16)
	for i := from; i < to; i++ {
		r := &w.results[i]
		if r.denied = w.skip(w.active[i], r); !r.denied {
			w.requests = append(w.requests, w.active[i])
			at = append(at, i)
		}
	}
	if len(at) == 0 {
		return
	}
	defer clear(w.requests)
	first := &w.requests[0].state
	for n, answer := range w.pass.Acquire(first.sess.admission.Load().ctx, w.requests, first.sess.epoch.Add(first.received)) {
		d := w.requests[n]
		r := &w.results[at[n]]
		switch s := d.state.sess; answer.Kind {
		case gate.Abandoned:
			r.decision = decision{verdict: Verdict{Action: ActionRelease}}
			r.denied = true
		case gate.Deferred:
			limited := Verdict{Action: ActionRelease, Cause: ErrLimited}
			r.decision = postpone(limited, answer.Delay, d.age(), s.traits)
			r.denied = true
		}
	}
}

// commitWait is a worker's wait for the settlements that must end before it releases its permits.
type commitWait struct {
	pending int
	settled chan struct{} // receives one value for each
}

// wait returns when the settlements have ended, or their session has closed and abandoned them.
func (c commitWait) wait(s *session) {
	for range c.pending {
		select {
		case <-c.settled:
		case <-s.settleCtx.Done():
			return
		}
	}
}

// keepPermits returns the settlements for which the worker must keep its permits: those that end a
// transaction or run an event with the handler's results. If the permits have expired, it turns a
// commit into a rollback. It is called before the deliveries go to the settlers.
func (w *worker) keepPermits(active []*Delivery) (commits commitWait) {
	t := &active[0].state.sess.traits
	event := func(r result) bool { return r.verdict.Action == ActionEvent }
	if w.pass == nil || !t.Transactional && !t.Whole && !slices.ContainsFunc(w.results, event) {
		return commits
	}
	permit, lost := w.pass.Holds()
	if !permit || t.Whole && slices.ContainsFunc(w.results, func(r result) bool { return r.hold > 0 }) {
		return commits
	}
	commits.settled = make(chan struct{}, len(active))
	for i, d := range active {
		r := &w.results[i]
		// With a single writer, the transaction itself excludes other handlers and blocks the renewal.
		if lost && t.Transactional && !t.BlocksWriters && r.verdict.commits(t) {
			r.verdict = Verdict{Action: ActionRelease, Cause: ErrPermitLost}
		}
		if r.hold <= 0 {
			commits.pending++
			d.state.permitWaiter = commits.settled
		}
	}
	return commits
}

// commits reports whether settling v stores the handler's results.
func (v *Verdict) commits(t *Traits) bool {
	return v.Action == ActionEvent || v.Action == ActionAck && t.Transactional
}

// freePermit notifies the worker that waits for d, if any, that d can no longer commit.
func (d *Delivery) freePermit() {
	if waiter := d.state.permitWaiter; waiter != nil {
		d.state.permitWaiter = nil
		waiter <- struct{}{}
	}
}

// releasePermits returns the permits of the last handler call.
func (w *worker) releasePermits() {
	if w.pass != nil {
		w.pass.Release()
	}
}
