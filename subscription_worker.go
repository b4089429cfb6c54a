package settle

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
)

// worker calls the handler. A subscription has Options.Workers of them for its whole life, across
// sessions.
//
// The active deliveries of a worker are one delivery, a batch or a Whole group. The worker collects
// their results separately and submits them in one step, because the drain may revoke the
// deliveries after its deadline. The results are then discarded.
type worker struct {
	sub        *Subscription
	buf        []*Delivery // the buffer for intake.next and intake.fill
	finished   int         // deliveries submitted since the last intake.next
	results    []result    // one for each active delivery
	handled    int         // how many active deliveries have a result
	isTrial    bool        // the active delivery is a trial of the breaker
	breakerErr error       // set if an active delivery opened the breaker

	pass     hook.Pass[*Delivery] // nil without Runtime.Control
	requests []*Delivery          // the buffer of admit

	calling atomic.Pointer[Delivery] // the first delivery of the running handler call, or nil

	active   []*Delivery  // written by the worker; read by the drain in takeOver
	owner    atomic.Int32 // who settles the active deliveries
	revokeMu sync.Mutex   // held while the drain reads active or observe sets a context
}

// The values of worker.owner. The worker moves between ownerNone and ownerWorker. The drain may
// change ownerWorker to ownerDrain, which only the worker resets.
const (
	ownerNone int32 = iota
	ownerWorker
	ownerDrain
)

// result is the decision for one active delivery, with the handler's run time.
type result struct {
	decision
	duration  time.Duration
	denied    bool // prepare has decided the delivery; the handler is skipped
	crashSlot bool // the delivery holds one of processSlots
}

// start is the entry point of a worker's first goroutine.
func (w *worker) start() {
	w.sub.intake.workerStarted()
	w.run()
}

// run takes deliveries until the intake closes.
func (w *worker) run() {
	goexit := true
	defer func() {
		if goexit { // the handler called Goexit; continue in a new goroutine
			w.sub.workerGroup.Go(w.run)
		}
	}()
	for len(w.active) > 0 || w.take() {
		if w.sub.batch != nil {
			w.handleBatch()
		} else {
			w.handleEach()
		}
		if w.sub.reg.MaxCrashes > 0 {
			w.resetCrashCounts()
		}
		w.submit()
	}
	goexit = false
}

// take waits for deliveries and makes them active. It returns false when the intake is closed. A
// batch takes the queued deliveries and those that arrive within BatchWait. A Whole group is never
// split or merged.
func (w *worker) take() bool {
	n := 0
	for n == 0 {
		n, w.isTrial = w.sub.intake.next(w.finished, w.buf[:1])
		w.finished = 0
		if n == 0 {
			return false
		}
		if len(w.buf) > 1 && !w.buf[0].state.sess.traits.Whole {
			n += w.sub.intake.fill(w.buf[1:], w.sub.reg.BatchWait, w.buf[0].state.sess.receiveStopped.Load)
			if w.sub.breaker.After > 0 && w.sub.intake.putBack(w.buf[:n]) {
				n = 0
			}
		}
	}
	for _, d := range w.buf[:n] {
		for ; d != nil; d = d.state.next {
			w.active = append(w.active, d)
		}
	}
	w.owner.Store(ownerWorker)
	clear(w.buf)
	w.handled = 0
	w.results = slices.Grow(w.results[:0], len(w.active))[:len(w.active)] // submit has cleared them
	return true
}

// prepare applies MaxCrashes and the shared limits to active[from:to]. It decides the deliveries that
// must wait. Crash counts are raised last, so that a crash during the wait for a permit is not counted.
func (w *worker) prepare(from, to int) {
	interrupted := w.sub.reg.MaxCrashes > 0 && slices.ContainsFunc(w.active[from:to], func(d *Delivery) bool { return d.Crashes > 0 })
	if interrupted {
		w.takeCrashSlots(from, to)
	}
	if w.pass != nil {
		w.admit(from, to)
	}
	if interrupted {
		w.raiseCrashCounts(from, to)
	}
	if w.sub.options.MaxAttempts == 1 {
		w.syncClaims(from, to)
	}
}

// handleEach calls the Handler for each active delivery in turn.
func (w *worker) handleEach() {
	for w.handled < len(w.active) {
		d := w.active[w.handled]
		r := &w.results[w.handled]
		w.prepare(w.handled, w.handled+1)
		if !w.begin(d, r) {
			w.handled++
			continue
		}
		s := d.state.sess
		d.state.handlerCtx.init(s.ctx, w.sub.timeout(d))
		w.calling.Store(d)
		var start time.Time
		var o Outcome
		guard(func() {
			var ctx context.Context = &d.state.handlerCtx
			if w.sub.observer != nil {
				ctx = w.observe(ctx, d)
			}
			if w.sub.observer != nil || w.pass != nil {
				start = time.Now()
			}
			record.HandlerRuns(d.Native, true)
			o = w.sub.handler(ctx, d).validate(d)
		}, func(p *PanicError) {
			o = Outcome{kind: outcomePanic, payload: p}
			w.finishCall(d, r, o, start)
			w.handled++
		})
		if o.kind != outcomePanic {
			w.finishCall(d, r, o, start)
			w.handled++
		}
	}
}

// handleBatch calls the BatchHandler with the active deliveries that are not skipped.
func (w *worker) handleBatch() {
	if w.handled > 0 {
		return // resumed after Goexit; all results are set
	}
	w.handled = len(w.active)
	w.prepare(0, len(w.active))
	batch := make([]*Delivery, 0, len(w.active))
	at := make([]int, 0, len(w.active))
	for i, d := range w.active {
		if w.begin(d, &w.results[i]) {
			batch = append(batch, d)
			at = append(at, i)
		}
	}
	if len(batch) == 0 {
		return
	}
	lead := batch[0]
	lead.state.handlerCtx.init(lead.state.sess.ctx, w.sub.reg.Timeout)
	w.calling.Store(lead)
	ctx := &lead.state.handlerCtx
	for _, d := range batch[1:] {
		d.state.batchLead.Store(lead)
		if d.state.handlerCtx.hasEnded() { // its lease was lost meanwhile
			lead.state.handlerCtx.end(ErrLeaseLost)
		}
	}
	var start time.Time
	decideAll := func(outcome func(i int) Outcome) {
		for i, d := range batch {
			record.HandlerRuns(d.Native, false)
			r := &w.results[at[i]]
			r.decision = w.decide(d, outcome(i))
			if !start.IsZero() {
				r.duration = time.Since(start)
			}
		}
		lead.state.handlerCtx.end(nil)
	}
	var outcomes []Outcome
	panicked := false
	given := slices.Clone(batch) // the handler may clear its copy, and reordering can be detected
	guard(func() {
		if w.sub.observer != nil {
			for _, d := range batch {
				w.observe(ctx, d)
			}
		}
		if w.sub.observer != nil || w.pass != nil {
			start = time.Now()
		}
		for _, d := range batch {
			record.HandlerRuns(d.Native, true)
		}
		outcomes = w.sub.batch(ctx, given)
	}, func(p *PanicError) {
		panicked = true
		decideAll(func(int) Outcome { return Outcome{kind: outcomePanic, payload: p} })
	})
	switch {
	case panicked:
	case len(outcomes) != len(batch):
		err := fmt.Errorf("settle: the batch handler returned %d outcomes for %d deliveries: %w", len(outcomes), len(batch), ErrNoOutcome)
		decideAll(func(int) Outcome { return Outcome{kind: outcomePanic, payload: err} })
	case reordered(given, batch):
		err := fmt.Errorf("settle: the batch handler reordered its batch, so outcomes cannot be matched to deliveries; sort a copy: %w", ErrNoOutcome)
		decideAll(func(int) Outcome { return Outcome{kind: outcomePanic, payload: err} })
	default:
		decideAll(func(i int) Outcome { return outcomes[i].validateGuarded(batch[i]) })
	}
}

// reordered reports whether a delivery of batch has another index in given.
func reordered(given, batch []*Delivery) bool {
	for i, d := range given {
		if d != nil && d != batch[i] {
			return true
		}
	}
	return false
}

// begin reports whether d goes to the handler. If not, r has its decision. From this call on, the
// source cannot withdraw d.
func (w *worker) begin(d *Delivery, r *result) bool {
	d.state.stage.CompareAndSwap(stageQueued, stageStarted)
	if w.skip(d, r) {
		d.state.stage.CompareAndSwap(stageStarted, stageSkipped)
		return false
	}
	return true
}

// skip reports whether d must not reach the handler. If so, r has its decision.
func (w *worker) skip(d *Delivery, r *result) bool {
	switch {
	case d.state.stage.Load() == stageWithdrawn:
		r.decision = decision{verdict: Verdict{Action: ActionRelease}}
	case r.denied:
	case d.state.predecided:
		r.verdict = d.state.verdict
	case !d.Expires.IsZero() && !time.Now().Before(d.Expires) && !steplog.Resumed(d.Native):
		r.verdict = d.expired()
	case !d.Due.IsZero() && time.Now().Before(d.Due):
		r.decision = untilDue(d)
	case d.state.lanePanicked:
		r.decision = w.decide(d, Outcome{kind: outcomePanic, payload: d.state.verdict.Cause})
	case d.state.sess.isLost.Load(), w.sub.drainExpired.Load(), d.state.handlerCtx.hasEnded():
		r.verdict.Action = ActionRelease // the settler detects a lost session
	default:
		return false
	}
	return true
}

// observe calls Observer.Received and stores the returned context in d, unless d was revoked.
func (w *worker) observe(ctx context.Context, d *Delivery) context.Context {
	made := w.sub.observer.Received(ctx, d)
	if made == nil {
		made = ctx
	}
	w.revokeMu.Lock()
	if w.owner.Load() == ownerWorker {
		d.state.handlerCtx.mu.Lock()
		d.state.observerCtx = made
		d.state.handlerCtx.mu.Unlock()
	}
	w.revokeMu.Unlock()
	return made
}

// finishCall cancels the handler's context and stores the decision for its outcome in r.
func (w *worker) finishCall(d *Delivery, r *result, o Outcome, start time.Time) {
	record.HandlerRuns(d.Native, false)
	if !start.IsZero() {
		r.duration = time.Since(start)
	}
	d.state.handlerCtx.end(nil)
	if o.kind == outcomeAck && w.sub.breaker.After == 0 { // fast path
		r.verdict.Action = ActionAck
		return
	}
	r.decision = w.decide(d, o)
}

// submit passes the active deliveries to their sessions with their verdicts, unless the drain has
// revoked them.
func (w *worker) submit() {
	w.calling.Store(nil)
	revoked := !w.owner.CompareAndSwap(ownerWorker, ownerNone)
	if revoked {
		w.revokeMu.Lock() // wait until takeOver has read active
		w.owner.Store(ownerNone)
		w.revokeMu.Unlock()
	}
	active := w.active
	w.active = w.active[:0]
	w.finished += len(active)
	var commits commitWait
	if !revoked {
		commits = w.keepPermits(active)
	}
	if commits.pending == 0 {
		w.releasePermits()
	}
	if w.isTrial {
		w.sub.intake.endTrial()
	}
	if w.breakerErr != nil {
		w.sub.notify(Notice{Kind: NoticePaused, Err: w.breakerErr}, true)
		w.breakerErr = nil
	}
	if revoked {
		w.sub.logger.Warn("handler returned after its message was released", "deliveries", len(active))
		for i, d := range active {
			if w.results[i].crashSlot {
				processSlots.free(d.crashes(), false)
			}
		}
		clear(active)
		clear(w.results)
		return
	}
	var groupHold time.Duration // the longest hold, for a Whole group
	for i, d := range active {
		r := &w.results[i]
		d.state.verdict = r.verdict
		if r.whole > 0 && r.verdict.Due.IsZero() {
			d.state.verdict.Due = time.Now().Add(r.whole)
		}
		d.state.duration = r.duration
		d.state.crashSlot = r.crashSlot
		groupHold = max(groupHold, r.hold)
		if !r.verdict.completes() {
			w.sub.watchDecision(d, &r.decision)
			w.sub.observeRetry(d, r.delay())
		}
		if r.delayErr != nil {
			w.sub.notify(Notice{Kind: NoticeDelayTooLong, Delivery: d, Delay: r.tooLong, Err: r.delayErr}, true)
		}
		s := d.state.sess
		s.sizer.handled(d)
		if !s.traits.Whole {
			s.submit(d, r.hold)
		}
	}
	s := active[0].state.sess
	if s.traits.Whole {
		s.submit(active[0], groupHold)
	}
	if commits.pending > 0 {
		commits.wait(s)
		w.releasePermits()
	}
	clear(active)
	clear(w.results)
}

// revoke takes the active deliveries from the worker and queues them for settlement. The handler
// keeps running, and its outcome is ignored.
func (w *worker) revoke() {
	revoked := w.takeOver()
	for _, d := range revoked {
		w.sub.observeRetry(d, 0)
	}
	for i, d := range revoked {
		if i == 0 || !d.state.sess.traits.Whole {
			d.state.sess.queueSettlement(d, true)
		}
	}
}

// takeOver makes the drain the owner of the active deliveries and returns them. Their verdict
// is that of an interruption, or a failed attempt if the handler is past its timeout.
func (w *worker) takeOver() []*Delivery {
	w.revokeMu.Lock()
	defer w.revokeMu.Unlock()
	if !w.owner.CompareAndSwap(ownerWorker, ownerDrain) {
		return nil
	}
	for _, d := range w.active {
		d.state.unfinished = true
		switch {
		case d.state.predecided:
		case d.handlerOverdue() && !d.StartsOnce(): // it would hang in the next process too
			s := d.state.sess
			made := decide(Outcome{kind: outcomePanic, payload: ErrTimeout}, d.countedAttempt(), d.age(), w.sub.attemptLimit(d), s.traits)
			d.state.verdict = made.verdict
		default:
			d.state.verdict = d.interrupted(ErrDraining)
		}
	}
	return slices.Clone(w.active)
}
