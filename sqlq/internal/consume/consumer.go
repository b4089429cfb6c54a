package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// consumer is an open consumer of a queue. It waits for rows and passes their settlements to the
// form's [holder].
type consumer struct {
	*session
	traits       settle.Traits
	sleeper      *sleeper
	leave        func()        // unsubscribes the sleeper from wake-ups
	poller       *tablePoller  // polls while idle; if nil, the consumer polls
	prefetcher   *prefetcher   // may be nil
	locked       *lockedClaims // may be nil
	idleWait     idleWait
	lull         lull
	checkRevived chan struct{} // signalled by the poller; nil if the table hides no rows
	statistics   statistics
	textTimes    textTimes
	settled      chan struct{} // signalled when a row leaves flight
	sawAt        time.Time     // last check that rows are visible; owned by the idle receiver
	manyDueSoon  bool          // a short poll would probably be incomplete; owned by the idle receiver
	recovering   chan struct{} // holds a token while a receiver is in awaitRecovery
	stopOnce     sync.Once
	probeCheck   outage.Check
	beginsIdle   atomic.Bool // the queue was empty at Open, and nothing has waited for it yet

	failedPoll atomic.Pointer[fallback.Group] // the poller's query that the next poll repeats, or nil

	snoozeWarning sync.Once
	ordering      outage.Memory // see [consumer.reportOrdering]
}

// Traits implements settle.Consumer.
func (s *consumer) Traits() settle.Traits { return s.traits }

// ServerLatency lets the runtime form larger claims and settlements while the server is slow.
func (s *consumer) ServerLatency() time.Duration { return database.Line(s.queue.DB).Latency() }

// Receive implements settle.Consumer.
func (s *consumer) Receive(ctx context.Context, buf []*settle.Delivery) (int, error) {
	defer s.idleWait.passOn() // there may be more rows, so another receiver must poll
	s.sleeper.standby.receivers.Add(1)
	defer s.sleeper.standby.receivers.Add(-1)
	s.analyze(ctx)
	seen := pollEmpty
	if s.beginsIdle.Load() {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeReceiving})
	}
	if s.lull.left() > 0 && !s.hasRows() || s.beginsIdle.Load() {
		var err error
		if seen, err = s.idle(ctx, false); err != nil {
			return 0, err
		}
	}
	for {
		if err := stopError(ctx, s.stopped); err != nil {
			return 0, err
		}
		if err := s.waitForAcks(ctx); err != nil {
			return 0, err
		}
		if s.acksRejected.Load() { // the claim was waiting for a prerequisite
			continue
		}
		most, err := s.claimLimit(ctx, len(buf))
		if err != nil {
			return 0, err
		}
		if rows := s.locked.take(ctx); len(rows) > 0 {
			if n := s.deliver(ctx, s.startable(ctx, rows), buf); n > 0 {
				return n, nil
			}
			continue
		}
		began := time.Now()
		rows, err := s.takePrefetched(ctx, most)
		if err != nil {
			if stopError(ctx, s.stopped) != nil {
				return 0, err
			}
			if err = s.receiveError(ctx, "beginning a handler's transaction", began, err); err != nil {
				return 0, err
			}
			continue
		}
		if len(rows) > 0 {
			if n := s.deliver(ctx, rows, buf); n > 0 {
				return n, nil
			}
			continue
		}
		rows, began, err = s.claimNext(ctx, s.claims, most)
		if seen == pollUnannounced && len(rows) > 0 {
			s.shared.noteUnannounced()
		}
		if err == nil && len(rows) == 0 && seen != pollEmpty && !s.claims.picker.Excluding() {
			s.locked.missed()
			rows, err = s.claims.claimSuspects(ctx, most)
		}
		if err == nil && s.txs != nil && len(rows) > 0 {
			err = s.txs.beginTx(ctx, rows[0])
			if errors.Is(err, settle.ErrCancelled) { // cancelled since the claim
				continue
			}
			if err != nil {
				rows = nil
			}
		}
		if err != nil {
			if err = s.receiveError(ctx, "claiming rows", began, err); err != nil {
				return 0, err
			}
			continue
		}
		if len(rows) > 0 {
			if n := s.deliver(ctx, s.startable(ctx, rows), buf); n > 0 {
				return n, nil
			}
			seen = pollEmpty
			continue
		}
		s.reg.Notify(settle.Notice{Kind: settle.NoticeReceiving}) // the database responded with no rows
		if s.hasRows() {
			continue
		}
		if seen, err = s.idle(ctx, seen != pollEmpty); err != nil {
			return 0, err
		}
	}
}

// hasRows reports whether a claim in the background has rows for Receive, or may be about to.
func (s *consumer) hasRows() bool { return s.prefetcher.hasRows() || s.locked.hasOffer() }

// deliver writes the rows whose leases are confirmed to buf, and returns their number. It is the last step of
// Receive, because any earlier one can take long.
func (s *consumer) deliver(ctx context.Context, rows []*row, buf []*settle.Delivery) int {
	rows = s.confirmLeases(ctx, rows)
	s.prefetcher.delivering(rows)
	for i, r := range rows {
		buf[i] = &r.Delivery
	}
	return len(rows)
}

// claimNext does the chores that are due, claims up to most rows and records the result. began is the start
// of the claim.
func (s *consumer) claimNext(ctx context.Context, by *claims, most int) (rows []*row, began time.Time, err error) {
	s.expire(ctx)
	s.convertTimes(ctx)
	if !s.levels.sufficed.Load() {
		s.claims.readLevels(ctx)
	}
	began = time.Now()
	rows, err = s.claimAwake(ctx, by, most)
	took := time.Since(began)
	s.levels.sufficed.Store(took < slowScan)
	s.activity.record(len(rows), most)
	s.statistics.claimed.Add(int64(len(rows)))
	s.prefetcher.observe(rows, most, took)
	s.locked.observe()
	return rows, began, err
}

// claimAwake claims up to most rows, and adapts the next wait to the result.
func (s *consumer) claimAwake(ctx context.Context, by *claims, most int) ([]*row, error) {
	ends, wasIdle := s.lull.claiming()
	notified := s.sleeper.standby.claiming()
	s.idleWait.unlessPolling(s.sleeper.clear) // the poller may not have seen the wake-up yet
	mayLull := wasIdle && s.claimsAllDue()
	if mayLull {
		s.cursor.wantFullScan()
	}
	busy := notified && s.sleeper.load().long
	rows, err := by.claim(ctx, most)
	if len(rows) > 0 {
		more := s.sleeper.standby.won(s.sleeper.load())
		burst := notified && len(rows) >= most && (most > 1 || more)
		if busy || burst { // no idle consumer has answered, or one is not enough
			s.sleeper.standby.callHelp()
		}
	} else if notified && err == nil {
		s.sleeper.standby.missed()
	}
	switch {
	case err != nil || !mayLull || len(rows) >= most:
		if s.lull.end() {
			s.sleeper.wakeAt(time.Now()) // another receiver may be asleep with free capacity
		}
	case len(rows) > 0:
		s.lull.begin(ends, min(lullAfterRows, s.queue.DB.Poll))
	case notified:
		s.lull.begin(ends, min(lullAfterMiss, s.queue.DB.Poll))
	}
	return rows, err
}

// claimsAllDue reports whether a claim that returns fewer rows than its limit has left none behind.
func (s *consumer) claimsAllDue() bool {
	plain := s.span > 0 && !s.rules.unblocks && s.layout.Statements.Claim == ""
	return plain && !s.claims.fair.TakesTurns() && !s.claims.picker.Excluding() && s.quarantine.next() == never
}

// Settle implements settle.Consumer.
func (s *consumer) Settle(ctx context.Context, batch []settle.Settlement) {
	for i := range batch {
		s.prefetcher.handled(batch[i].Delivery)
	}
	ctx = s.asLease(ctx)
	jobs, queued := s.beginSettlements(batch)
	s.settleJobs(ctx, jobs)
	if len(queued) > 0 { // last, because the other rows would not be renewed meanwhile
		s.settleJobs(ctx, s.awaitRenewals(ctx, queued))
	}
	s.releaseCancelHolds(batch)
}

// settleJobs applies the verdicts of rows that are granted to their settlements.
func (s *consumer) settleJobs(ctx context.Context, jobs []job) {
	drops := s.acceptCancelRequests(ctx, jobs)
	s.warnOfUncountedSnoozes(jobs)
	s.pace(jobs)
	s.readColumns(ctx, jobs)
	if s.txs != nil {
		s.txs.settle(ctx, jobs)
	} else {
		s.holder.settle(ctx, jobs)
	}
	s.detectAckOutage(ctx, jobs)
	overran := false
	for i := range jobs {
		j := &jobs[i]
		if j.s.Err == nil && !s.paces(j) {
			s.quarantine.forget(j.row.id)
		}
		overran = overran || errors.Is(j.s.Err, database.ErrWaited) || errors.Is(j.s.Err, errRenewFirst)
		if s.endSettlement(j) {
			select {
			case s.settled <- struct{}{}:
			default:
			}
		}
	}
	if overran { // the next try would hold the renewal off again
		s.renewals.wake()
	}
	s.wake(jobs)
	s.answerCancelRequests(drops)
}

// warnOfUncountedSnoozes reports, at the session's first snooze, that Delivery.Snoozes stays 0.
func (s *consumer) warnOfUncountedSnoozes(jobs []job) {
	if s.uncountedSnoozes == nil || !slices.ContainsFunc(jobs, func(j job) bool { return j.s.Verdict.Action == settle.ActionSnooze && !j.s.Verdict.Deferred }) {
		return
	}
	s.snoozeWarning.Do(func() { s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: s.uncountedSnoozes}) })
}

// paces reports whether retry delays are kept in this process because the table has no column for
// them.
func (s *consumer) paces(j *job) bool {
	v := &j.s.Verdict
	return s.traits.Paces && (v.Action == settle.ActionRetry || v.Action == settle.ActionSnooze) && v.Delay > 0
}

// pace hides such rows from this process's claims before they are released.
func (s *consumer) pace(jobs []job) {
	for i := range jobs {
		if j := &jobs[i]; s.paces(j) && s.quarantine.delay(j.row.id, j.s.Verdict.Delay, s.reg.MaxParked) {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeParkedFull})
		}
	}
}

// wake notifies idle consumers of rows that settlements released or that handlers published.
func (s *consumer) wake(jobs []job) {
	free := never
	dead := false
	for i := range jobs {
		if err := jobs[i].s.Err; err != nil {
			if s.rules.unblocks && !s.layout.FIFO && isDeferred(err) { // other rows with the same lock name are now claimable
				free = 0
			}
			continue
		}
		s.announceSettlement(&jobs[i])
		switch v := jobs[i].s.Verdict; v.Action {
		case settle.ActionAck, settle.ActionEvent:
			if h := jobs[i].row.handler; h != nil {
				h.Committed(s.shared.Shared)
			}
		case settle.ActionRetry, settle.ActionRelease, settle.ActionSnooze:
			s.cursor.lower(jobs[i].row)
			if v.Delay <= 0 && (v.Action != settle.ActionSnooze || v.Deferred) {
				s.claims.released(jobs[i].row, v.Deferred)
			}
			free = min(free, max(v.Delay, 0))
		case settle.ActionDeadLetter:
			dead = true
		}
		if s.rules.unblocks { // claims may have passed the next row with this key
			s.cursor.lower(jobs[i].row)
			free = 0
		}
	}
	if free != never {
		s.announce(free)
	}
	if dead && s.fixed.Dead != "" && s.layout.DeadName() == "" {
		key := s.queue.Key
		key.Group = s.fixed.Dead
		database.WakeQueue(s.shared.Shared, key, 0)
	}
}

// announceSettlement tells the batch service that a committed settlement has ended a member, or has released a job
// that may be a parent. It reports the end of any job to the callers of job.Wait, and a release to the job's signals.
func (s *consumer) announceSettlement(j *job) {
	switch j.s.Verdict.Action {
	case settle.ActionAck, settle.ActionEvent, settle.ActionDrop, settle.ActionDeadLetter:
		if j.row.batch != "" {
			database.AnnounceBatch(s.queue.DB, s.layout.Name, database.BatchNotice{ID: j.row.batch})
		}
		if workflow.WatchesEnds() {
			workflow.AnnounceEnd(j.row.jobRef())
		}
	case settle.ActionRetry, settle.ActionRelease, settle.ActionSnooze:
		if j.row.usesSteps.Load() {
			database.AnnounceBatch(s.queue.DB, s.layout.Name, database.BatchNotice{Released: schema.IDText(j.row.id)})
			run := j.row.jobRef()
			run.Run = true
			workflow.AnnounceEnd(run)
		}
	}
}

// announce wakes consumers for a row that is due after the given time. It prefers this process, and
// notifies others if this one has stopped receiving.
func (s *consumer) announce(after time.Duration) {
	select {
	case <-s.stopped:
		database.WakeQueue(s.shared.Shared, s.queue.Key, after)
	default:
		s.shared.hub.wake(s.queue.Key, after)
	}
}

// Stop implements settle.Consumer.
func (s *consumer) Stop(ctx context.Context) error {
	s.stopOnce.Do(func() {
		close(s.stopped)
		s.prefetcher.stop(ctx)
	})
	return nil
}

// closeWait is how long Close waits for background work before it releases the rows regardless.
const closeWait = database.PingTimeout

// Close implements settle.Consumer. It waits for the session's background work until ctx ends.
func (s *consumer) Close(ctx context.Context) error {
	_ = s.Stop(ctx)
	s.tasks.stop()
	brief, cancel := context.WithTimeout(ctx, closeWait)
	defer cancel()
	ended := s.tasks.wait(brief) // a renewal would change the tokens under the release
	s.pins.killAll()
	err := s.releaseUnsettled(ctx)
	s.leave()
	polled := s.shared.pollers.leave(ctx, s)
	ended = ended || s.tasks.wait(ctx)
	if !ended || !polled {
		s.reg.Logger.Debug("consumer closed while a background query was still running")
	}
	err = errors.Join(err, s.run.close())
	return errors.Join(err, s.end())
}

// releaseUnsettled frees the rows that were never settled.
func (s *consumer) releaseUnsettled(ctx context.Context) error {
	left := s.inFlight.Abandon()
	if len(left) == 0 {
		return nil
	}
	for _, r := range left {
		if r.tx != nil {
			r.tx.abandon(ctx)
		}
	}
	err := s.holder.abandon(ctx, left)
	s.announce(0)
	for _, r := range left {
		s.holder.freed(r)
	}
	if err != nil {
		return fmt.Errorf("%s: releasing %d rows: %w", s.source, len(left), err)
	}
	return nil
}

// errStopped is returned by Receive after Stop.
var errStopped = errors.New("sqlq: consumer stopped")
