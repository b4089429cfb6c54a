package jobtest

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
)

// This file keeps the children of a job in memory.

// maxSnoozes ends the test of a job that would snooze indefinitely.
const maxSnoozes = 1000

// RunAll runs the job and its descendants until the job ends, or until nothing can continue without a signal or a later
// time. It returns the job's latest outcome. Children use the runner's handler, so register a fake for a type that
// another service handles.
//
// RunAll skips backoffs and plain snoozes, but not sleeps or the timeouts of signals; see [Runner.Advance]. A job
// that has used the attempts of its type, or the app's default number, is dead-lettered.
func (r *Runner) RunAll() settle.Outcome {
	r.t.Helper()
	for r.final == "" && r.runNext() {
	}
	return r.outcome
}

// runNext runs the children as far as they can go, and then the job once. It reports whether the job could run.
func (r *Runner) runNext() bool {
	r.t.Helper()
	for _, child := range r.Children() {
		child.RunAll()
	}
	if r.isBlocked() {
		return false
	}
	if r.plainSnoozes > maxSnoozes {
		r.t.Fatalf("jobtest: the job has snoozed %d times without storing a step", maxSnoozes)
	}
	r.Run()
	return true
}

// isBlocked reports whether the job's latest run has stopped at waits that all still last.
func (r *Runner) isBlocked() bool {
	if r.woken || r.outcome.Action() != settle.ActionSnooze {
		return false
	}
	waits := parse(r.last.stored()).Waiting(r.nextRun())
	return len(waits) > 0 && !r.last.hasSnoozed() && !slices.ContainsFunc(waits, func(e steplog.Entry) bool {
		return e.IsAwait() && time.Until(e.Until) <= 0 || e.Kind == steplog.Children && r.family.hasFinished(e.Batch)
	})
}

// Children returns the runners of the job's children, in the order in which they were started.
func (r *Runner) Children() []*Runner {
	r.family.mu.Lock()
	defer r.family.mu.Unlock()
	return slices.Concat(r.family.batches...)
}

// Resume does what a queue's Resume or a redrive does to a dead job: it and its steps have all their attempts again,
// and its next run revives the failed children of calls that are not final.
func (r *Runner) Resume() {
	r.t.Helper()
	if r.isClosed {
		r.t.Fatalf("jobtest: the job cannot run again, because its parent has acted on its outcome")
	}
	r.attempt = 1
	r.snoozes = 0
	r.final = ""
	r.woken = true
	if err := r.edit(func(log *steplog.Log) { log.Resumed = true }); err != nil {
		r.t.Fatalf("jobtest: %v", err)
	}
}

// family holds the children of one job. It implements [workflow.Job].
type family struct {
	parent *Runner // nil for a single delivery, whose children never run

	mu      sync.Mutex // guards the fields below
	unread  []unreadSignal
	sent    int         // counts the signals, for their ids
	batches [][]*Runner // the id of a batch is its index
}

func (f *family) IsOrdered() bool { return false }

func (f *family) Start(ctx context.Context, children []settle.Message, prepare workflow.PrepareFunc) error {
	f.mu.Lock()
	batch := strconv.Itoa(len(f.batches)) // a job makes one write at a time
	f.mu.Unlock()
	if err := f.apply(ctx, batch, prepare); err != nil || f.parent == nil {
		return err
	}
	runners := make([]*Runner, len(children))
	for i, m := range children {
		if m.Priority == workflow.InheritedPriority {
			m.Priority = f.parent.message.Priority
		}
		runners[i] = newRunner(f.parent.t, f.parent.handler, f.parent.id+"."+batch+"."+strconv.Itoa(i), m)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.batches = append(f.batches, runners)
	return nil
}

func (f *family) members(batch string) []*Runner {
	f.mu.Lock()
	defer f.mu.Unlock()
	i, _ := strconv.Atoi(batch) // Start has formatted it
	return f.batches[i]
}

func (f *family) hasFinished(batch string) bool {
	return !slices.ContainsFunc(f.members(batch), func(child *Runner) bool { return child.final == "" })
}

func (f *family) Children(_ context.Context, batches []string) (map[string][]workflow.Child, error) {
	finished := map[string][]workflow.Child{}
	for _, batch := range batches {
		if f.parent == nil || !f.hasFinished(batch) {
			continue
		}
		for _, r := range f.members(batch) {
			child := workflow.Child{ID: r.id, Message: r.message, Final: r.final, Result: r.result}
			child.MayRevive = r.final == sqlq.FinalDead && !hook.HasOneAttempt(r.message.Type, r.message.Headers.Get)
			if cause := r.outcome.Cause(); cause != nil {
				child.Cause = cause.Error()
			}
			finished[batch] = append(finished[batch], child)
		}
	}
	return finished, nil
}

// apply applies a write. It has nothing to check, because no child runs during its parent's run.
func (f *family) apply(ctx context.Context, batch string, prepare workflow.PrepareFunc) error {
	write, err := prepare(batch)
	if err != nil {
		return err
	}
	if err := write.Store(ctx, nil); err != nil {
		return err
	}
	for _, call := range write.Finals {
		for _, r := range f.members(call.Batch) {
			r.isClosed = r.final != ""
		}
	}
	return nil
}

func (f *family) Finish(ctx context.Context, prepare workflow.PrepareFunc) error {
	return f.apply(ctx, "", prepare)
}

func (f *family) Renew(ctx context.Context, batch string, children []workflow.Child, prepare workflow.PrepareFunc) error {
	if err := f.apply(ctx, batch, prepare); err != nil {
		return err
	}
	for i, r := range f.members(batch) {
		if children[i].Revive {
			r.Resume()
		}
	}
	return nil
}
