package settle

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/format/record"
)

// This file has the settlers of a session and their queue. Settlers pass verdicts to the source and
// handle the results.

// queueSettlement passes a decided delivery, or the group that starts with it, to the settlers. It
// waits for space in the queue unless force is set. If the session is closed, it resolves the
// deliveries as not settled.
func (s *session) queueSettlement(d *Delivery, force bool) {
	var taken bool
	if force {
		taken = s.settleQueue.force(d)
	} else {
		taken = s.settleQueue.put(d)
	}
	if taken {
		return
	}
	for d != nil {
		next := d.state.next
		d.state.unfinished = d.state.unfinished || !s.isLost.Load()
		s.resolveUnsettled(d, s.lossError())
		d = next
	}
}

// lossError returns the error for a delivery whose session is lost or closed.
func (s *session) lossError() error {
	select {
	case <-s.lost:
		if errors.Is(s.lostErr, ErrSessionLost) {
			return s.lostErr
		}
	default:
	}
	return ErrSessionLost
}

// runSettler runs one settler goroutine.
func (s *session) runSettler() {
	returned := false
	defer func() {
		if !returned { // Goexit cannot be recovered, and the session would stall without a settler
			s.lose(&ConfigError{
				Source: s.sub.name, Setting: "Observer", Reason: "it called runtime.Goexit",
				Fix: "return normally; in a test use t.Error or assert instead of t.Fatal or require",
			})
		}
	}()
	s.settleLoop()
	returned = true
}

func (s *session) settleLoop() {
	heads := make([]*Delivery, s.traits.MaxSettle)
	var batch []Settlement
	ctx := new(lazyContext)
	for {
		n := s.settleQueue.take(heads)
		if n == 0 {
			return
		}
		batch = batch[:0]
		for _, d := range heads[:n] {
			for ; d != nil; d = d.state.next {
				batch = append(batch, Settlement{Delivery: d, Verdict: d.state.verdict.forSource(&s.traits)})
			}
		}
		if s.isLost.Load() {
			err := s.lossError()
			for i := range batch {
				batch[i].Err = err
			}
		} else {
			ctx.init(s.settleCtx, settleTimeout)
			s.consumer.Settle(ctx, batch)
			if ctx.used() {
				ctx.end(nil)
				ctx = new(lazyContext)
			}
		}
		s.sub.watchSettlements(batch)
		s.handleResults(batch)
		clear(heads[:n])
		clear(batch)
	}
}

// sessionPhase is how far a session has ended, which limits the retries of failed settlements.
type sessionPhase uint8

const (
	phaseOpen     sessionPhase = iota
	phaseStopping              // parking has ended, for a drain or a pause
	phaseClosing               // nothing is retried
	phaseLost                  // nothing can be settled
)

// phase returns the latest phase that s has reached.
func (s *session) phase() sessionPhase {
	switch {
	case s.isLost.Load():
		return phaseLost
	case s.closing.Load():
		return phaseClosing
	case s.noParking.Load():
		return phaseStopping
	}
	return phaseOpen
}

// settleStep is the next step for a delivery after a Settle call. All steps but stepRetry and
// stepPark resolve the delivery.
type settleStep uint8

const (
	stepResolve       settleStep = iota // the result is final
	stepRetry                           // hold it and settle it again
	stepPark                            // park it, or release it if parking has ended
	stepLost                            // add the session's error to its own
	stepUnfinished                      // count it in the DrainError
	stepLeaveRejected                   // leave it out of the DrainError: more time would not have helped
)

// stepAfterFailure decides what happens to a delivery whose action failed with err.
func stepAfterFailure(err error, action Action, phase sessionPhase) settleStep {
	rejected := retryableRejection(err) != nil
	switch {
	case isSettleFinal(err):
		return stepResolve
	case phase == phaseLost:
		return stepLost
	case phase == phaseClosing && rejected:
		return stepLeaveRejected
	case phase == phaseClosing:
		return stepUnfinished
	case !rejected:
		return stepRetry
	case phase == phaseStopping && action == ActionRelease: // even the release was rejected
		return stepResolve
	}
	return stepPark
}

// handleResults processes the results of one Settle call. A delivery is held for a retry after a
// temporary failure, parked after a rejection, and otherwise resolved. The deliveries of a Whole
// group are held or parked together.
func (s *session) handleResults(batch []Settlement) {
	done := 0
	var counts [len(actionWords)]int64
	var group *Delivery // the first delivery of the current group that will be retried
	var tail *Delivery
	rejected := false // the server rejected a delivery of the current group
	for i := range batch {
		d := batch[i].Delivery
		err := batch[i].Err
		batch[i].Verdict = d.state.verdict // as it was before forSource
		last := d.state.next == nil
		if err != nil && errors.Is(err, ErrCancelled) { // the message is gone, so report a drop
			d.state.verdict = Verdict{Action: ActionDrop, Cause: err}
			if p := d.state.policy.Load(); p != nil && p.AwaitsJob { // the signal's job has read it
				d.state.verdict = Verdict{Action: ActionAck}
			}
			batch[i].Verdict = d.state.verdict
			batch[i].Err = nil
			err = nil
		}
		if err != nil && batch[i].Verdict.Action != ActionRelease && IsRefused(err) {
			s.sub.reportRejection(Notice{Delivery: d, Err: err})
		}
		step := stepResolve
		if err != nil {
			phase := s.phase()
			step = stepAfterFailure(err, batch[i].Verdict.Action, phase)
			if step == stepPark && phase == phaseStopping && d.hasUsedItsStart() {
				step = stepLeaveRejected
			}
		}
		switch step {
		case stepRetry:
			s.reportSettleFailure(&batch[i])
		case stepPark:
			rejected = true
		case stepLost:
			err = errors.Join(s.lossError(), err)
		case stepUnfinished, stepLeaveRejected:
			d.state.unfinished = step == stepUnfinished
		}
		d.state.next = nil
		if step == stepRetry || step == stepPark {
			d.state.settleFailures++
			if group == nil {
				group = d
			} else {
				tail.state.next = d
			}
			tail = d
		} else {
			counted := d.countedAction()
			s.resolve(d, err)
			done++
			if err == nil {
				counts[counted]++
				if after := s.settleOutages[batch[i].Verdict.Action].Ends(); after > 0 {
					s.sub.logger.Info("settlements recovered", "verdict", batch[i].Verdict.Action.String(), "after", after)
				}
				if batch[i].Verdict.Action == ActionEvent {
					s.sub.countEvent(batch[i].Verdict.Event.Name)
				}
			} else {
				counts[0]++
				if errors.Is(err, ErrSessionLost) {
					s.lose(err) // there may be no running Receive to notice the loss
				}
			}
		}
		if !last || group == nil {
			continue
		}
		for one := group; one != nil; one = one.state.next {
			if rejected || !one.state.verdict.commits(&s.traits) { // an unanswered commit may still take effect
				one.freePermit()
			}
		}
		switch {
		case !rejected:
			s.hold(group, backoffDelay(settleBackoff, maxBackoff, int(group.state.settleFailures)))
		case s.noParking.Load():
			s.releaseRejected(group)
		default:
			s.park(group)
		}
		group = nil
		tail = nil
		rejected = false
	}
	for a, n := range counts {
		if n > 0 {
			s.sub.counts[a].Add(n)
		}
	}
	s.reducePending(done)
}

// reportSettleFailure reports a settlement that will be retried. Only the first failure of an
// outage is logged.
func (s *session) reportSettleFailure(one *Settlement) {
	s.sub.notify(Notice{Kind: NoticeSettleFailed, Delivery: one.Delivery, Err: one.Err}, s.settleOutages[one.Verdict.Action].Begins())
}

// resolveUnsettled resolves a delivery that never reached Settle, and counts it as failed.
func (s *session) resolveUnsettled(d *Delivery, err error) {
	s.resolve(d, err)
	s.sub.counts[0].Add(1)
	s.reducePending(1)
}

func (s *session) reducePending(n int) {
	if n == 0 {
		return
	}
	left := s.pending.Add(-int64(n))
	if left <= s.waiting.Load() {
		s.signalProgress()
	}
	if left == 0 {
		s.resetIdleTimer()
	}
}

func (s *session) signalProgress() {
	select {
	case s.progress <- struct{}{}:
	default:
	}
}

// resolve reports the final result of d, and frees its lane and its permit. The caller must then
// call reducePending.
func (s *session) resolve(d *Delivery, err error) {
	if d.state.unfinished {
		s.sub.unfinished.Add(1)
	}
	if d.state.wait != notWaiting {
		s.setWait(d, notWaiting)
	}
	s.freeLane(d)
	d.freeCrashSlot()
	if errors.Is(err, ErrLeaseLost) {
		s.sub.survivals.noteLoss(s.epoch.Add(d.state.received))
	}
	s.sub.recordHistory(d, err)
	s.sub.updateLostRuns(d, err)
	s.sub.countSettled(d, err)
	s.sub.observeSettled(d, err)
	d.freePermit()
}

// freeLane lets the next delivery of d's lane go to a worker.
func (s *session) freeLane(d *Delivery) {
	if d.state.lane == nil {
		return
	}
	if next := s.sub.lanes.leave(d); next != nil {
		s.toWorkers([]*Delivery{next}, 0)
	}
}

// submit passes a decided delivery to the settlers. If wait is positive, it frees the delivery's
// lane and holds the delivery first.
func (s *session) submit(d *Delivery, wait time.Duration) {
	if wait <= 0 {
		s.queueSettlement(d, false)
		return
	}
	s.freeLane(d)
	d.freeCrashSlot()
	s.hold(d, wait)
}

// settleNow settles d, or the group that starts with d, without further waiting. A delivery without a
// verdict gets ActionRelease. An existing verdict stands, so a delayed retry is settled now and its
// attempt counts.
func (s *session) settleNow(d *Delivery) {
	for one := d; one != nil; one = one.state.next {
		if one.state.verdict.Action == 0 {
			one.state.verdict = Verdict{Action: ActionRelease}
		}
	}
	s.queueSettlement(d, true)
}

func (s *session) reportHoldsLost(waits int) {
	s.sub.notify(Notice{Kind: NoticeHoldsLost, Err: fmt.Errorf("the session ended with %d retry delays still running", waits)}, true)
}

// settleQueue is the queue in which the decided deliveries of a session wait for a settler. It
// starts settlers on demand. A settler takes all queued deliveries, up to MaxSettle, so batches form
// while a Settle call runs. With [Traits.Gather] it may first wait up to 5 ms for more.
type settleQueue struct {
	mu           sync.Mutex // guards the fields below
	ready        sync.Cond  // signalled when deliveries are due or the queue closes
	space        sync.Cond  // signalled when there is space or the queue closes
	items        ring
	limit        int // put blocks at this length
	waiting      int // settlers waiting on ready
	putters      int // workers waiting on space
	unstarted    int // how many more settlers may start
	startSettler func()
	pause        func() time.Duration // see [session.slowServerPause]; may be nil
	idle         bool                 // settlers exit when the queue is empty
	closed       bool

	gather    int         // see [Traits.Gather]
	gathering bool        // settlers wait until gather deliveries are queued or the timer fires
	lastTake  time.Time   // updated only if gather is set
	timer     *time.Timer // nil until the first gathering
}

const (
	gatherTime = 5 * time.Millisecond // the longest wait for more deliveries after a take
	gatherGap  = time.Millisecond     // at this average interval or above, nothing is gathered
)

func (s *settleQueue) init(limit int) {
	s.ready.L = &s.mu
	s.space.L = &s.mu
	s.limit = limit
}

// put adds a delivery, or the first of a Whole group, and waits for space. It returns false if the
// queue is closed.
func (s *settleQueue) put(d *Delivery) bool {
	s.mu.Lock()
	for s.items.n >= s.limit && !s.closed {
		s.putters++
		s.space.Wait()
		s.putters--
	}
	return s.add(d)
}

// force is like put but never waits. It is for timers, receivers and settlers, which must not
// block. The number of their deliveries is bounded elsewhere.
func (s *settleQueue) force(d *Delivery) bool {
	s.mu.Lock()
	return s.add(d)
}

// add queues d and unlocks mu, which the caller holds.
func (s *settleQueue) add(d *Delivery) bool {
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.items.push(d)
	s.idle = false
	if s.gathering && record.IsAwaited(d.Native, d.state.verdict.Action == ActionSnooze) {
		s.gathering = false
	}
	s.wakeSettler()
	return true
}

// due reports whether there is something for a settler to take. The caller holds mu.
func (s *settleQueue) due() bool { return s.items.n > 0 && (!s.gathering || s.items.n >= s.gather) }

// wakeSettler wakes or starts a settler if deliveries are due. The caller holds mu.
func (s *settleQueue) wakeSettler() {
	switch {
	case !s.due():
	case s.waiting > 0:
		s.ready.Signal()
	case s.unstarted > 0:
		s.unstarted--
		s.startSettler()
	}
}

// take waits for deliveries and takes up to len(into). It returns 0 if the settler must exit,
// because the queue is empty and either closed or idle.
func (s *settleQueue) take(into []*Delivery) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.closed && !(s.due() && s.dueAfterPause()) {
		if s.idle && s.items.n == 0 {
			s.unstarted++
			return 0
		}
		s.waiting++
		s.ready.Wait()
		s.waiting--
	}
	n := s.items.pop(into)
	if s.putters > 0 {
		s.space.Broadcast()
	}
	if s.gather > 1 && !s.closed {
		s.updateGathering(n)
	}
	return n
}

// dueAfterPause lets more deliveries arrive if the server is slow, and reports whether another settler has
// left any. The caller holds mu, which is released meanwhile.
func (s *settleQueue) dueAfterPause() bool {
	if s.pause == nil || s.pause() == 0 {
		return true
	}
	s.mu.Unlock()
	time.Sleep(s.pause())
	s.mu.Lock()
	return s.due() || s.closed
}

// updateGathering turns gathering on if the n deliveries just taken arrived in quick succession,
// and otherwise off. The caller holds mu.
func (s *settleQueue) updateGathering(n int) {
	now := time.Now()
	s.gathering = now.Sub(s.lastTake) < time.Duration(n)*gatherGap
	s.lastTake = now
	switch {
	case !s.gathering:
	case s.timer == nil:
		s.timer = time.AfterFunc(gatherTime, s.endGathering)
	default:
		s.timer.Reset(gatherTime)
	}
}

// endGathering runs when gatherTime has passed.
func (s *settleQueue) endGathering() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gathering = false
	if !s.closed {
		s.wakeSettler()
	}
}

// endIdle makes idle settlers exit. The next delivery starts a new settler.
func (s *settleQueue) endIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.idle = true
	s.ready.Broadcast()
}

func (s *settleQueue) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	s.ready.Broadcast()
	s.space.Broadcast()
}
