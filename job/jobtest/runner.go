package jobtest

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// Runner delivers one job repeatedly and keeps its record in memory, to test results, progress and
// workflows. Call its methods from the test's goroutine.
type Runner struct {
	t       testing.TB
	handler settle.Handler
	id      string
	message settle.Message
	family  *family

	attempt, snoozes int
	last             *memoryRecord   // of the latest run
	outcome          settle.Outcome  // of the latest run that was not interrupted
	final            sqlq.FinalState // empty until the job has ended
	result           []byte          // of the run that was acked
	woken            bool            // a signal, a resume, a crash or Advance has made the job due
	isClosed         bool            // it is a child whose call is final
	plainSnoozes     int             // consecutive snoozes that have stored nothing
}

// NewRunner returns a runner for a job that has not run yet. handler is a router's Handler. For a
// TxRouter, which has results and progress but no steps, pass a function that calls its Handler with a
// transaction.
func NewRunner[T any](t testing.TB, handler settle.Handler, typ job.Definition[T], args T, options ...job.Option) *Runner {
	t.Helper()
	return newRunner(t, handler, "1", messageOf(t, typ, args, options))
}

func newRunner(t testing.TB, handler settle.Handler, id string, m settle.Message) *Runner {
	r := &Runner{t: t, handler: handler, id: id, message: m, attempt: 1, last: new(memoryRecord)}
	r.family = &family{parent: r}
	return r
}

// Run delivers the job and returns the handler's outcome. Steps that earlier runs stored are not run
// again. Delivery.Snoozes counts the earlier snoozes, and Delivery.Attempt the runs since the job's last progress. Run
// does not run the job's children; see [Runner.RunAll].
func (r *Runner) Run() settle.Outcome {
	before := steplog.Head(r.last.stored())
	o, d := r.run(new(memoryRecord))
	r.outcome = o
	r.final = ""
	r.woken = false
	if r.last.Progressed() {
		r.attempt = 1
		d.Final = false
	}
	if r.plainSnoozes++; steplog.Head(r.last.stored()) != before {
		r.plainSnoozes = 0
	}
	switch o.Action() {
	case settle.ActionAck, settle.ActionEvent:
		r.result = r.last.result
		r.final = sqlq.FinalSucceeded
		return o
	case settle.ActionSnooze:
		r.snoozes++
		return o
	case settle.ActionDrop:
		r.final = sqlq.FinalDropped
	case settle.ActionDeadLetter:
		r.final = sqlq.FinalDead
	}
	if r.final == "" && d.Final {
		r.outcome = settle.DeadLetter(o.Cause())
		r.final = sqlq.FinalDead
	}
	r.attempt++
	return o
}

// InterruptAfter delivers the job and simulates a crash directly after the named step, or the next
// iteration of the named loop, is stored: the handler's context is cancelled, no further step starts,
// and the outcome is discarded. It fails the test if the handler does not store that step.
func (r *Runner) InterruptAfter(step string) {
	r.t.Helper()
	r.interrupt(&memoryRecord{crashAt: step, keeps: true})
}

// InterruptDuring is like [Runner.InterruptAfter], but the crash comes after the step's function has
// returned and before its result is stored. The next run calls the function again, with the same
// idempotency key. The transaction of a StepTx is rolled back.
func (r *Runner) InterruptDuring(step string) {
	r.t.Helper()
	r.interrupt(&memoryRecord{crashAt: step})
}

func (r *Runner) interrupt(m *memoryRecord) {
	r.t.Helper()
	o, _ := r.run(m)
	if !m.crashed {
		r.t.Fatalf("jobtest: the handler returned %v without storing the step %q; the stored steps are %q", o, m.crashAt, r.Steps())
	}
	r.attempt++
	r.woken = true
}

func (r *Runner) deliver() *settle.Delivery { return deliveryOf(asStored(r.message)) }

func (r *Runner) nextRun() steplog.Run { return steplog.Run{Attempt: r.attempt, Snoozes: r.snoozes} }

func (r *Runner) run(m *memoryRecord) (settle.Outcome, *settle.Delivery) {
	ctx, cancel := context.WithCancelCause(r.t.Context())
	defer cancel(nil)
	m.column, m.rows = r.last.snapshot()
	m.cancel = cancel
	m.family = r.family
	r.last = m
	d := r.deliver()
	d.Native = m
	d.Attempt = r.attempt
	d.Final = r.attempt >= settle.JobOptions(1, "").MaxAttempts
	d.Snoozes = r.snoozes
	return r.handler(ctx, d), d
}

// Advance makes the sleeps and the timeouts of signals that have begun end earlier by d, as if that time had passed.
// It applies to the job's descendants too.
func (r *Runner) Advance(d time.Duration) {
	r.t.Helper()
	err := r.edit(func(log *steplog.Log) {
		for i := range log.Entries {
			if e := &log.Entries[i]; !e.Until.IsZero() && e.HasDeadline() {
				wasOver := time.Until(e.Until) <= 0 || !e.Received.IsZero()
				e.At = e.At.Add(-d)
				e.Until = e.Until.Add(-d)
				r.woken = r.woken || !wasOver && time.Until(e.Until) <= 0
			}
		}
	})
	if err != nil {
		r.t.Fatalf("jobtest: %v", err)
	}
	for i := range r.family.unread {
		r.family.unread[i].Sent = r.family.unread[i].Sent.Add(-d)
	}
	for _, child := range r.Children() {
		child.Advance(d)
	}
}

// SetVersion makes the job one that a worker with an earlier [job.Version] has begun. Call it before the first run.
func (r *Runner) SetVersion(version int) {
	r.t.Helper()
	if len(r.last.stored()) > 0 {
		r.t.Fatalf("jobtest: the job has its version already; call SetVersion before its first run")
	}
	if err := r.edit(func(log *steplog.Log) { log.Begin(r.last.Seed(), version) }); err != nil {
		r.t.Fatalf("jobtest: %v", err)
	}
}

// edit changes the stored steps between two runs.
func (r *Runner) edit(change func(*steplog.Log)) error {
	r.last.mu.Lock()
	defer r.last.mu.Unlock()
	log := parse(r.last.column)
	change(&log)
	column, err := log.Encode()
	if err == nil {
		r.last.column = []byte(column)
	}
	return err
}

// Steps returns the names of the stored steps, loops and waits, in the order in which they were
// first stored. The steps inside a finished iteration of a loop are no longer stored.
func (r *Runner) Steps() (names []string) {
	for _, e := range r.last.whole().Entries {
		names = append(names, e.Name)
	}
	return names
}

// Progress returns every progress report of the latest run, oldest first.
func (r *Runner) Progress() []sqlq.Progress { return slices.Clone(r.last.progress) }

// Result returns the result of the runner's job. It fails the test unless a run was acked with a
// result that decodes into R.
func Result[R any](r *Runner) (result R) {
	r.t.Helper()
	if r.result == nil {
		r.t.Fatalf("jobtest: the job has no result; a handler must return one or call job.SetResult, and be acked")
	}
	if err := json.Unmarshal(r.result, &result); err != nil {
		r.t.Fatalf("jobtest: cannot decode the result %s into %T: %v", r.result, result, err)
	}
	return result
}
