package settle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/gate"
)

// worker calls the handler. A subscription has Options.Workers of them for its
// whole life, whatever sessions come and go.
//
// What a worker has in hand is a delivery, a batch, or a group that its source
// settles whole. It is handled first and decided afterwards in one step, because
// at the end of a drain the runtime may take it out of the worker's hand: then
// what the handler says no longer counts.
type worker struct {
	sub      *Subscription
	into     []*Delivery // what next fills
	finished int         // deliveries that left this worker since it last asked
	results  []result    // of hand, index for index
	handled  int         // how many of hand have a result
	one      bool        // others wait for what becomes of hand, see breaker
	rest     error       // why a rest begins with hand; nil: none does

	pass      gate.Pass[*Delivery] // nil without Runtime.Control
	asking    []*Delivery          // the buffer of admit
	unsettled sync.WaitGroup       // the deliveries for which it keeps its permits; see keepPermits

	hand  []*Delivery  // the worker's own; the drain reads it as it takes it away
	grip  atomic.Int32 // who has hand: gripNone and so on
	drain sync.Mutex   // held by the drain while it takes hand away
}

// Who has what is in the hand of a worker. The worker goes from none to its own and back, and the drain from that to its own, which only the worker ends.
const (
	gripNone int32 = iota
	gripWorker
	gripDrain
)

// result is what became of one delivery in its handler.
type result struct {
	decision
	took   time.Duration
	denied bool // admit has decided that no handler sees it
}

// begin is run for the first time.
func (w *worker) begin() {
	w.sub.intake.begun()
	w.run()
}

// run takes deliveries until the intake closes.
func (w *worker) run() {
	left := true
	defer func() {
		if left { // the handler ended this goroutine by Goexit: another goes on with what is in hand
			w.sub.workers.Go(w.run)
		}
	}()
	for len(w.hand) > 0 || w.take() {
		if w.sub.batch != nil {
			w.together()
		} else {
			w.each()
		}
		w.handOver()
	}
	left = false
}

// take waits for work and takes it in hand: a batch is what is there and what
// comes within BatchWait; a whole group is never split nor joined.
func (w *worker) take() bool {
	n := 0
	for n == 0 {
		n, w.one = w.sub.intake.next(w.finished, w.into[:1])
		w.finished = 0
		if n == 0 {
			return false
		}
		if len(w.into) > 1 && !w.into[0].work.sess.traits.Whole {
			n += w.sub.intake.fill(w.into[1:], w.sub.reg.BatchWait, w.into[0].work.sess.closedIntake.Load)
			if w.sub.breaker.After > 0 && w.sub.intake.takeBack(w.into[:n]) {
				n = 0
			}
		}
	}
	for _, d := range w.into[:n] {
		for ; d != nil; d = d.work.next {
			w.hand = append(w.hand, d)
		}
	}
	w.grip.Store(gripWorker)
	clear(w.into)
	w.handled, w.results = 0, slices.Grow(w.results[:0], len(w.hand))[:len(w.hand)] // handOver has cleared them
	return true
}

// each calls the Handler for one delivery in hand after another.
func (w *worker) each() {
	for w.handled < len(w.hand) {
		d, r := w.hand[w.handled], &w.results[w.handled]
		if w.pass != nil {
			w.admit(w.handled, w.handled+1)
		}
		if w.skip(d, r) {
			w.handled++
			continue
		}
		s := d.work.sess
		d.work.lazy.begin(s.ctx, w.sub.reg.Timeout)
		var start time.Time
		var o Outcome
		guard(func() {
			var ctx context.Context = &d.work.lazy
			if w.sub.observer != nil {
				ctx = w.observe(ctx, d)
				start = time.Now()
			}
			o = w.sub.handler(ctx, d).sound(d)
		}, func(p *PanicError) {
			o = Outcome{kind: outcomePanic, with: p}
			w.conclude(d, r, o, start)
			w.handled++
		})
		if o.kind != outcomePanic {
			w.conclude(d, r, o, start)
			w.handled++
		}
	}
}

// together calls the BatchHandler for those in hand that a handler should see.
func (w *worker) together() {
	if w.handled > 0 {
		return // Goexit: all have their result
	}
	w.handled = len(w.hand)
	if w.pass != nil {
		w.admit(0, len(w.hand))
	}
	batch := make([]*Delivery, 0, len(w.hand))
	at := make([]int, 0, len(w.hand))
	for i, d := range w.hand {
		if !w.skip(d, &w.results[i]) {
			batch, at = append(batch, d), append(at, i)
		}
	}
	if len(batch) == 0 {
		return
	}
	lead := batch[0]
	lead.work.lazy.begin(lead.work.sess.ctx, w.sub.reg.Timeout)
	ctx := &lead.work.lazy
	for _, d := range batch[1:] {
		d.work.lead.Store(lead)
		if d.work.lazy.hasEnded() { // its lease was lost meanwhile
			lead.work.lazy.end(ErrLeaseLost)
		}
	}
	var start time.Time
	conclude := func(outcome func(i int) Outcome) {
		for i, d := range batch {
			r := &w.results[at[i]]
			r.decision = w.decide(d, outcome(i))
			if !start.IsZero() {
				r.took = time.Since(start)
			}
		}
		lead.work.lazy.end(nil)
	}
	var outcomes []Outcome
	panicked := false
	given := slices.Clone(batch) // the handler's own: it may clear it, and we see if it is sorted
	guard(func() {
		if w.sub.observer != nil {
			for _, d := range batch {
				w.observe(ctx, d)
			}
			start = time.Now()
		}
		outcomes = w.sub.batch(ctx, given)
	}, func(p *PanicError) {
		panicked = true
		conclude(func(int) Outcome { return Outcome{kind: outcomePanic, with: p} })
	})
	switch {
	case panicked:
	case len(outcomes) != len(batch):
		err := fmt.Errorf("settle: the batch handler returned %d outcomes for %d deliveries: %w", len(outcomes), len(batch), ErrNoOutcome)
		conclude(func(int) Outcome { return Outcome{kind: outcomePanic, with: err} })
	case moved(given, batch):
		err := fmt.Errorf("settle: the batch handler reordered its batch, so outcomes cannot be matched to deliveries; sort a copy: %w", ErrNoOutcome)
		conclude(func(int) Outcome { return Outcome{kind: outcomePanic, with: err} })
	default:
		conclude(func(i int) Outcome { return outcomes[i].checked(batch[i]) })
	}
}

// moved reports whether a delivery of batch is at another place in given.
func moved(given, batch []*Delivery) bool {
	for i, d := range given {
		if d != nil && d != batch[i] {
			return true
		}
	}
	return false
}

// skip reports whether d does not reach the handler, with the result it gets instead.
func (w *worker) skip(d *Delivery, r *result) bool {
	switch {
	case r.denied:
	case d.work.decided: // on receipt
		r.verdict = d.work.verdict
	case !d.Expires.IsZero() && !time.Now().Before(d.Expires):
		r.verdict = Verdict{Action: ActionDrop, Cause: ErrExpired}
	case d.work.broken:
		r.decision = w.decide(d, Outcome{kind: outcomePanic, with: d.work.verdict.Cause})
	case d.work.sess.over.Load(), w.sub.cut.Load(), d.work.lazy.hasEnded():
		r.verdict.Action = ActionRelease // the settler knows if it is too late even for that
	default:
		return false
	}
	return true
}

// observe tells the observer of d and keeps the context it returns.
func (w *worker) observe(ctx context.Context, d *Delivery) context.Context {
	made := w.sub.observer.Received(ctx, d)
	if made == nil {
		made = ctx
	}
	w.drain.Lock()
	if w.grip.Load() == gripWorker {
		d.work.lazy.mu.Lock()
		d.work.ctx = made
		d.work.lazy.mu.Unlock()
	}
	w.drain.Unlock()
	return made
}

// conclude ends the handler's context and decides.
func (w *worker) conclude(d *Delivery, r *result, o Outcome, start time.Time) {
	if !start.IsZero() {
		r.took = time.Since(start)
	}
	d.work.lazy.end(nil)
	if o.kind == outcomeAck && w.sub.breaker.After == 0 { // nearly all: there is nothing to decide
		r.verdict.Action = ActionAck
		return
	}
	r.decision = w.decide(d, o)
}

// decide turns an outcome into a decision. Once the drain deadline has ended a
// handler's context its failure is not the message's: that is given back.
func (w *worker) decide(d *Delivery, o Outcome) decision {
	s := d.work.sess
	if !o.ends() {
		why := d.work.lazy.endedBy()
		if errors.Is(why, ErrCancelled) { // which is no failure
			return decision{verdict: Verdict{Action: ActionDrop, Cause: why}}
		}
		if o.kind == outcomeSnooze { // neither a failure nor a success for the breaker
			return decide(o, d.Attempt, time.Since(s.epoch)-d.work.received, 0, s.traits).positioned(o, d)
		}
		if errors.Is(why, ErrPermitLost) {
			return decision{verdict: Verdict{Action: ActionRelease, Cause: why}}
		}
		if w.sub.cut.Load() {
			return decision{verdict: Verdict{Action: ActionRelease, Cause: o.Cause()}}
		}
	}
	var rest time.Duration
	if w.sub.breaker.After > 0 && (o.ends() || !s.over.Load()) { // a session that is lost ends its handlers' contexts
		if lasts, why := w.sub.saw(w.one, !o.ends(), o.Cause()); why != nil { // one begins with d
			rest, w.rest = lasts, why
		}
	}
	var age time.Duration
	if o.kind != outcomeAck {
		age = time.Since(s.epoch) - d.work.received
	}
	limit := w.sub.reg.MaxAttempts
	if d.Final && d.Attempt > 0 { // package job sets it for a type with a lower limit
		limit = d.Attempt
	}
	made := w.sub.paced(d, decide(o.withBackoff(d), d.Attempt, age, limit, s.traits), age, s.traits).positioned(o, d)
	if rest > 0 {
		made = made.outlasts(rest, age, s.traits)
	}
	return made
}

// handOver passes what is in hand on to the settlers or the holds, unless it
// was taken away meanwhile.
func (w *worker) handOver() {
	taken := !w.grip.CompareAndSwap(gripWorker, gripNone)
	if taken {
		w.drain.Lock() // until it has read hand
		w.grip.Store(gripNone)
		w.drain.Unlock()
	}
	hand := w.hand
	w.hand = w.hand[:0]
	w.finished += len(hand)
	keep := !taken && w.keepPermits(hand)
	if !keep {
		w.releasePermits()
	}
	if w.one {
		w.sub.intake.passed()
	}
	if w.rest != nil {
		w.sub.notify(Notice{Kind: NoticePaused, Err: w.rest}, true)
		w.rest = nil
	}
	if taken {
		w.sub.logger.Warn("handler returned after its message was released", "deliveries", len(hand))
		clear(hand)
		clear(w.results)
		return
	}
	var pause time.Duration // of a whole group: the longest of its holds
	for i, d := range hand {
		r := &w.results[i]
		d.work.verdict, d.work.took = r.verdict, r.took
		pause = max(pause, r.hold)
		if r.problem != nil {
			w.sub.notify(Notice{Kind: NoticeDelayTooLong, Delivery: d, Delay: r.tooLong, Err: r.problem}, true)
		}
		s := d.work.sess
		if !s.traits.Whole {
			s.pass(d, r.hold)
		}
	}
	if s := hand[0].work.sess; s.traits.Whole {
		s.pass(hand[0], pause)
	}
	if keep {
		w.unsettled.Wait()
		w.releasePermits()
	}
	clear(hand)
	clear(w.results)
}

// takeAway takes what is in hand to be given back. The handler goes on; its
// outcome is void.
func (w *worker) takeAway() {
	for i, d := range w.seize() {
		if i == 0 || !d.work.sess.traits.Whole {
			d.work.sess.toStage(d, true)
		}
	}
}

// seize makes what is in hand the caller's, with its new verdict.
func (w *worker) seize() []*Delivery {
	w.drain.Lock()
	defer w.drain.Unlock()
	if !w.grip.CompareAndSwap(gripWorker, gripDrain) {
		return nil
	}
	for _, d := range w.hand {
		d.work.unfinished = true
		switch {
		case d.work.decided:
		case d.hangs(): // it would in the next process, too
			s := d.work.sess
			made := decide(Outcome{kind: outcomePanic, with: ErrTimeout}, d.Attempt, time.Since(s.epoch)-d.work.received, w.sub.reg.MaxAttempts, s.traits)
			d.work.verdict = made.positioned(Outcome{}, d).verdict
		default:
			d.work.verdict = Verdict{Action: ActionRelease, Cause: ErrDraining}
		}
	}
	return slices.Clone(w.hand)
}
