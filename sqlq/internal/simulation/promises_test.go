package simulation

import (
	"errors"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
)

// The limits of docs/guarantees.md, docs/sql-failover.md and docs/sql-publishing.md, for the app's defaults.
const (
	coveredOutage = 12 * time.Second // the manual says "about 15 s"
	slowStatement = 2 * time.Second  // repeats no job, however long it lasts
	cancelDelay   = 3 * time.Second  // the manual says "about 2 s"
	drainTimeout  = 15 * time.Second
	gracePeriod   = 30 * time.Second // within which a shutdown ends
	// recovery is how long after a fault a process may still be waiting to retry.
	recovery = 10 * time.Second
)

func (w *world) check(r result) {
	w.checkNotLost(r)
	w.checkEffects(r)
	w.checkAttempts(r)
	if r.cancelled {
		w.checkCancellation(r)
	}
	if w.jobs[r.job].arrives() {
		w.checkWait(r)
	}
	if w.claimsHold() {
		w.checkOneOwner(r)
	}
	if w.outcomesHold() {
		w.checkNotRepeated(r)
	}
	if w.outcomesHold() && !r.cancelled {
		w.checkNotInterrupted(r)
	}
}

// claimsHold reports whether the manual promises that no running job loses its claim. A lease covers a
// short outage, but a lock ends with its connection. A process that shuts down cannot outwait an outage.
func (s scenario) claimsHold() bool {
	if s.fault.sparesStatements() {
		return true
	}
	leased := s.form == lease || s.form == customRenew
	stopsInOutage := s.shutdown > 0 && s.disturbed(0, s.shutdown, s.shutdown+gracePeriod)
	if s.fault.Kind == fakeclock.Slow {
		return !stopsInOutage
	}
	return leased && s.fault.Until-s.fault.From <= coveredOutage && !stopsInOutage
}

// outcomesHold reports whether the manual also promises that every outcome is stored. The transaction of
// HandleTx ends with its connection.
func (s scenario) outcomesHold() bool {
	return s.fault.sparesStatements() || s.claimsHold() && (!s.handleTx || s.fault.Kind == fakeclock.Slow)
}

// disturbed reports whether a process suffers or recovers from the fault between two times.
func (s scenario) disturbed(process int, from, to time.Duration) bool {
	return !s.fault.sparesStatements() && s.fault.processes[process] && s.fault.Overlaps(from-recovery, to)
}

func finished(r run) bool { return r.err == nil }

func failed(r run) bool { return errors.Is(r.err, errPlanned) }

func (w *world) checkNotLost(r result) {
	assert.False(w.t, r.queued, "job %d is still in the queue after %v", r.job, timeLimit)
	if r.succeeded() {
		assert.Positive(w.t, r.count(finished), "job %d left the queue, but no handler finished it", r.job)
	}
}

// checkEffects checks that transactional writes happen exactly once, whatever the fault.
func (w *world) checkEffects(r result) {
	want := 0
	if w.handleTx && r.succeeded() {
		want = 1
	}
	assert.Equal(w.t, want, r.handlerEffects, "commits of HandleTx for job %d", r.job)
	assert.LessOrEqual(w.t, r.stepEffects, 1, "commits of StepTx for job %d", r.job)
	if w.steps && r.succeeded() {
		assert.Positive(w.t, r.stepEffects, "job %d succeeded without the write of its StepTx", r.job)
	}
}

func (w *world) checkAttempts(r result) {
	for _, one := range r.runs {
		assert.LessOrEqual(w.t, one.attempt, maxAttempts, "job %d exceeds MaxAttempts", r.job)
	}
	// A claim whose reply is lost may spend an attempt, except on the default table.
	exact := w.fault.sparesStatements() || w.outcomesHold() && w.form == lease
	if !exact || r.cancelled {
		return
	}
	attempt := 1
	for _, one := range r.runs {
		assert.Equal(w.t, attempt, one.attempt, "only a failure of job %d may spend an attempt", r.job)
		if failed(one) {
			attempt++
		}
	}
	assert.Equal(w.t, attempt > maxAttempts, r.dead, "job %d is dead-lettered exactly if its last attempt fails", r.job)
}

func (w *world) checkCancellation(r result) {
	assert.False(w.t, r.dead, "the cancelled job was dead-lettered")
	for _, one := range r.runs {
		if one.ended <= w.cancelled || w.disturbed(one.process, one.began, w.cancelled+cancelDelay) {
			continue
		}
		assert.LessOrEqual(w.t, one.began, w.cancelled, "the cancelled job started")
		assert.LessOrEqual(w.t, one.ended, w.cancelled+cancelDelay, "the cancelled job kept running")
	}
}

// checkOneOwner checks that a job keeps its claim, and repeats no finished step.
func (w *world) checkOneOwner(r result) {
	for i, one := range r.runs {
		if i > 0 {
			assert.GreaterOrEqual(w.t, one.began, r.runs[i-1].ended, "two runs of job %d overlap", r.job)
		}
	}
	steps := r.count(func(one run) bool { return one.stepFinished })
	assert.LessOrEqual(w.t, steps, 1, "job %d repeated a finished step", r.job)
}

func (w *world) checkNotRepeated(r result) {
	assert.LessOrEqual(w.t, r.count(finished), 1, "job %d ran again after it had finished", r.job)
	assert.LessOrEqual(w.t, r.count(failed), w.jobs[r.job].failures, "job %d repeated a failed attempt", r.job)
}

// checkNotInterrupted checks that only the end of a drain interrupts a handler. On a slow server, so may a
// Cancel that stops waiting before the consumer can accept its request.
func (w *world) checkNotInterrupted(r result) {
	for _, one := range r.runs {
		drained := one.process == 0 && w.shutdown > 0 && one.ended >= w.shutdown+drainTimeout
		requested := w.withdrawn && w.fault.Kind == fakeclock.Slow && errors.Is(one.err, settle.ErrCancelled)
		assert.True(w.t, finished(one) || failed(one) || drained || requested, "job %d was interrupted: %v", r.job, one.err)
	}
}

// checkShutdown checks a shutdown that began at the given time, and has just ended with err.
func (w *world) checkShutdown(process int, began time.Duration, err error) {
	if w.disturbed(process, began, w.clock.Now()) {
		return
	}
	assert.NoError(w.t, err, "the shutdown of process %d", process)
	assert.Less(w.t, w.clock.Now()-began, gracePeriod, "the shutdown of process %d", process)
}
