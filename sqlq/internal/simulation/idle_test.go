package simulation

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
)

// This file checks how long a job waits for an idle consumer, and what an idle consumer costs.

// The limits of docs/sql.md, docs/postgres.md and postgres.Options, for the defaults.
const (
	poll         = 500 * time.Millisecond
	notifiedPoll = 5 * time.Second
	immediately  = 50 * time.Millisecond // a consumer with running jobs lets the others answer first
	reconnect    = 5 * time.Second       // the longest pause of a listener
	defaultLease = 30 * time.Second
	// fastPolls is how long a consumer with Notify polls like one without, after a job that lacked a notification.
	fastPolls = time.Minute
)

// A startLimit is the latest start of a job, with the rule that sets it.
type startLimit struct {
	at   time.Duration
	rule string
}

// checkWait checks the first start of a job against the limit of each process that had a free worker.
func (w *world) checkWait(r result) {
	if len(r.runs) == 0 {
		return
	}
	began := slices.MinFunc(r.runs, func(a, b run) int { return cmp.Compare(a.began, b.began) }).began
	due := w.dueTime(r.job)
	assert.GreaterOrEqual(w.t, began, due, "job %d started before it was due", r.job)
	for process := range w.starts {
		limit := w.limitOf(r.job, process)
		if w.hasFreeWorker(process, r.job, due, limit.at) {
			assert.LessOrEqual(w.t, began, limit.at, "%s: job %d was due at %v, and process %d had a free worker", limit.rule, r.job, due, process)
		}
	}
}

func (w *world) dueTime(n int) time.Duration { return w.enqueued[n] + w.jobs[n].delay }

// limitOf returns the limit for job n, if a process has a free worker.
func (w *world) limitOf(n, process int) startLimit {
	due := w.dueTime(n)
	recovered := w.fault.Until + recovery
	limit := w.usualLimit(n, process)
	if w.disturbed(process, w.enqueued[n], limit.at) {
		limit = startLimit{max(due, recovered) + notifiedPoll, "a consumer resumes after a fault"}
	}
	if w.shutdown > 0 && due <= w.shutdown && w.shutdown <= limit.at { // process 0 may claim the job, and release it
		limit.at += poll
	}
	if w.mayLoseClaim(due, limit.at) {
		limit = startLimit{max(limit.at, recovered) + defaultLease + notifiedPoll, "a lost claim costs one lease"}
	}
	return limit
}

// usualLimit is like limitOf, while all statements succeed.
func (w *world) usualLimit(n, process int) startLimit {
	due := w.dueTime(n)
	wait, rule := w.timeToFind(n, process)
	at := max(w.enqueued[n]+wait, due)             // a delayed job that has been found starts on time
	if w.jobs[n].delay > 0 && !w.isAlone(n, due) { // after another job, a consumer has to find it again
		at = max(at, due+poll)
	}
	return startLimit{at + immediately, rule}
}

// timeToFind returns how long after its commit a process may be unaware of job n, and names the rule.
func (w *world) timeToFind(n, process int) (wait time.Duration, rule string) {
	f := w.fault.of(process)
	at := w.enqueued[n]
	switch {
	case !w.notify:
		return poll, "a poll finds a job"
	case f.Is(fakeclock.LostNotifications, at):
		return notifiedPoll, "a lost notification costs one slow poll"
	case f.Kind == fakeclock.LostListener && f.Overlaps(at-reconnect, at):
		return poll, "a lost listener costs one poll"
	case w.isAlone(n, at) || w.allAnswer(n):
		return 0, "a notification starts a job immediately"
	}
	return poll, "standby costs one poll"
}

// mayLoseClaim reports whether the fault can delay or drop the reply to a claim between two times. A stall
// delivers its claims when it ends, even if the consumer has given up.
func (w *world) mayLoseClaim(from, to time.Duration) bool {
	switch f := w.fault; f.Kind {
	case fakeclock.SlowCommits, fakeclock.LostCommits, fakeclock.Slow:
		return f.Overlaps(from-recovery, to)
	case fakeclock.Stall:
		return from <= f.Until && f.Until <= to
	}
	return false
}

// isAlone reports whether no job other than n has arrived, started or ended within a second before the given time.
func (w *world) isAlone(n int, at time.Duration) bool {
	near := func(event time.Duration) bool { return at-time.Second-immediately <= event && event <= at }
	for other := range w.jobs {
		if other == n {
			continue
		}
		if near(w.enqueued[other]) {
			return false
		}
		for _, one := range w.history.runsOf(other) {
			if near(one.began) || near(one.ended) {
				return false
			}
		}
	}
	return true
}

// allAnswer reports whether every process could answer the notification of job n. One of them then does,
// whichever is on standby.
func (w *world) allAnswer(n int) bool {
	at := w.enqueued[n]
	for process := range w.starts {
		if !w.hasFreeWorker(process, n, at, at+immediately) {
			return false
		}
	}
	return w.jobs[n].delay == 0 && !w.fault.Overlaps(at-recovery, at+immediately)
}

// hasFreeWorker reports whether a process runs between two times, with a worker that only job n may occupy.
func (w *world) hasFreeWorker(process, n int, from, to time.Duration) bool {
	if process == 0 && w.shutdown > 0 && w.shutdown <= to {
		return false
	}
	var others []run
	for other := range w.jobs {
		for _, one := range w.history.runsOf(other) {
			if other != n && one.process == process && one.began <= to && from <= one.ended {
				others = append(others, one)
			}
		}
	}
	for _, one := range others {
		running := 0
		for _, other := range others {
			if other.began <= one.began && one.began <= other.ended {
				running++
			}
		}
		if running >= workers {
			return false
		}
	}
	return true
}

// stayIdle leaves the queue empty until the processes have recovered, and then counts their statements.
func (w *world) stayIdle() {
	const period = 20 * time.Second
	const chores = 20 // such as the queue's depth and retention
	interval := poll
	pause := time.Second
	if w.notify {
		interval = notifiedPoll
		pause += fastPolls
	}
	time.Sleep(max(pause, w.fault.Until+recovery-w.clock.Now()))
	for process := range w.statements {
		w.statements[process].Store(0)
	}
	time.Sleep(period)
	for process := range w.statements {
		count := int(w.statements[process].Load())
		assert.LessOrEqual(w.t, count, int(period/interval)+chores, "statements of idle process %d in %v", process, period)
		if process != 0 || w.shutdown == 0 {
			assert.GreaterOrEqual(w.t, count, int(period/interval)-1, "polls of idle process %d in %v", process, period)
		}
	}
}

// A statementCount is a pgx tracer that counts the statements on the queue's table.
type statementCount struct{ atomic.Int64 }

func (c *statementCount) note(sql string) {
	if strings.Contains(sql, `"jobs"`) {
		c.Add(1)
	}
}

func (c *statementCount) TraceQueryStart(ctx context.Context, _ *pgx.Conn, data pgx.TraceQueryStartData) context.Context {
	c.note(data.SQL)
	return ctx
}

func (c *statementCount) TraceBatchQuery(_ context.Context, _ *pgx.Conn, data pgx.TraceBatchQueryData) {
	c.note(data.SQL)
}

func (*statementCount) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	return ctx
}

func (*statementCount) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func (*statementCount) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData) {}
