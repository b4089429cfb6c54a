package app

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
)

// WaitKind classifies a [Wait]. Its values are the kinds that "settle jobs show -json" prints.
type WaitKind string

// The kinds of [Wait], by what the job waits for. A later release may add kinds.
const (
	WaitRunning  = WaitKind(waiting.Running)  // the end of the attempt that is running
	WaitDue      = WaitKind(waiting.Due)      // its due time
	WaitBackoff  = WaitKind(waiting.Backoff)  // its next attempt
	WaitSnooze   = WaitKind(waiting.Snooze)   // the end of a snooze
	WaitSleep    = WaitKind(waiting.Sleep)    // the end of job.Sleep
	WaitSignal   = WaitKind(waiting.Signal)   // a signal, or a message in a mailbox
	WaitChildren = WaitKind(waiting.Children) // its child jobs
	WaitPause    = WaitKind(waiting.Pause)    // the end of a pause, or a circuit breaker
	WaitLimit    = WaitKind(waiting.Limit)    // a concurrency or rate limit
	WaitFIFO     = WaitKind(waiting.FIFO)     // an earlier job of its FIFO key
	WaitNoWorker = WaitKind(waiting.NoWorker) // a live worker that can run it
	WaitBusy     = WaitKind(waiting.Busy)     // a free worker
	WaitUnknown  = WaitKind(waiting.Unknown)  // a worker, but the control table cannot say why
)

// Wait is one thing that a job waits for.
type Wait struct {
	Kind WaitKind
	// Step is the name of the step that waits, for WaitSleep, WaitSignal and WaitChildren.
	Step string
	// Signals and Mailboxes are set for WaitSignal. Any one of them ends the wait.
	Signals   []AwaitedSignal
	Mailboxes []string
	// Until is the time at which the wait ends or times out. It is zero if there is none.
	Until time.Time
	// Blocker is the earlier job for WaitFIFO, and the pending child that most needs attention for WaitChildren.
	// It may be nil.
	Blocker *Blocker
	// Text completes the sentence "The job waits for", and includes Until and Blocker. It is meant for operators:
	// it may quote keys, errors and the names of workers, and its wording may change.
	Text string
}

// AwaitedSignal is a signal that a job waits for. Round is the argument of its For method, or empty.
type AwaitedSignal struct{ Name, Round string }

// Blocker is a job that another job waits for.
type Blocker struct {
	ID, Queue, Type string
	// Waits is what the blocker itself waits for. Blockers are followed to a depth of four.
	Waits []Wait
}

// WhyWaiting returns what a job waits for, as the web UI and the settle command show it. id is the id that Enqueue
// has returned, and the job may be in any queue of the app's table. It works without Run.
//
// An unfinished job has at least one Wait, and several if it is also paused or uses job.Parallel. A job that has
// completed, was cancelled or is dead has none; the Get method of a queue says how it has ended. The error
// matches [sqlq.ErrNotFound] if the table has no such job.
//
// For a job that is not running, each call also reads the pauses, limits and workers in the control table. If that
// table is unreadable, the result omits them, and a job that is due has the kind [WaitUnknown].
func (a *App[Q]) WhyWaiting(ctx context.Context, id string) ([]Wait, error) {
	if a.invalidPrefix != nil {
		return nil, a.invalidPrefix
	}
	r := jobtree.Reader{Jobs: a.db.Queue(a.table)}
	if a.table.Batch != "" {
		r.Batches = a.batches.Batches
	}
	job, err := a.unfinishedJob(ctx, r.Jobs, id)
	if errors.Is(err, sqlq.ErrNotFound) { // it may have left its queue between the two reads
		job, err = a.unfinishedJob(ctx, r.Jobs, id)
	}
	if job == nil {
		return nil, err
	}
	if job.Status != sqlq.JobRunning {
		r.Shared = waiting.ReadShared(ctx, a.Control)
	}
	reasons, err := r.Reasons().Read(ctx, job)
	if err == nil {
		err = ctx.Err() // ReadShared takes it for an unreadable table
	}
	if err != nil {
		return nil, fmt.Errorf("app: reading what job %s waits for: %w", job.ID, err)
	}
	return waitsOf(reasons), nil
}

// unfinishedJob returns a job in any queue of the table, or nil if the job has ended.
func (a *App[Q]) unfinishedJob(ctx context.Context, table sqlq.Browser, id string) (*sqlq.Job, error) {
	info, err := table.Get(ctx, id)
	if err != nil || info.Final != "" || a.ownGroups().HoldsNoJobs(info.Group) {
		return nil, err
	}
	job, err := table.WithQueue(info.Group).Job(ctx, id, "")
	if err != nil {
		return nil, err
	}
	return &job, nil
}

func waitsOf(reasons []waiting.Reason) (all []Wait) {
	for _, r := range reasons {
		w := Wait{Kind: WaitKind(r.Kind), Step: r.Name, Mailboxes: r.Mailboxes, Until: r.Until, Text: r.String()}
		for _, signal := range r.Signals {
			w.Signals = append(w.Signals, AwaitedSignal(signal))
		}
		if b := r.Blocker; b != nil {
			w.Blocker = &Blocker{ID: b.ID, Queue: b.Queue, Type: b.Type, Waits: waitsOf(b.Reasons)}
		}
		all = append(all, w)
	}
	return all
}
