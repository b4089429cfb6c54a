package app

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	pauses "github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file serves the signals and child jobs that job.Router.Use declares.

const (
	// The deliveries of these workers share transactions, so together they take one connection.
	signalWorkers = 64
	// A signal that its job has not read is snoozed, for twice as long each time. The job reads its signals before it
	// waits, so these checks only have to notice a wait that began just then, and a job that has ended.
	runningJobPause = 10 * time.Millisecond // the first pause if a worker holds the job
	idleJobPause    = time.Second           // the first pause otherwise
	maxWakingPause  = time.Second           // the longest pause if the job may need the signal to wake it
	maxPushPause    = 30 * time.Second      // the longest pause if the job may begin to wait without reading its signals
	maxSignalPause  = time.Hour
	// keepSignals is how long an acked signal keeps its row. Its job has an equal value.
	keepSignals = time.Hour
)

// workflowHost implements [workflow.Host] for the router of an app.
type workflowHost[Q Queue] struct{ a *App[Q] }

// Accept implements [workflow.Host]. Each signal has a queue of its own, so that only the processes that know the
// signal consume it, and no pause or limit of its job's queue holds it back.
func (h workflowHost[Q]) Accept(receiver workflow.Receiver) {
	a := h.a
	a.usesSignals.Store(true)
	table := engine.NewQueue(a.db.Database(), a.table)
	handler := settle.Handler(func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		d.SetJobPolicy(&hook.JobPolicy{AwaitsJob: true})
		signal := workflow.SignalOf(receiver.Name, settle.Message{Key: d.Key, Body: d.Body, Headers: d.Headers})
		signal.Inserted = d.Published
		signal.Unstamped = d.Published.IsZero() && d.Snoozes == 0
		signal.Push = !receiver.Mailbox && h.ReadableFormat(ctx) == 1
		var progress workflow.Progress
		signal, err := receiver.Read(signal)
		if err == nil {
			progress, err = deliverSignal(ctx, table, signal, d.Snoozes == 0)
		}
		switch {
		case err == nil && progress == workflow.Received:
			return settle.Ack()
		case err == nil:
			return settle.Snooze(signalPause(signal, progress, d.Snoozes))
		case errors.Is(err, sqlq.ErrNotFound):
			err = settle.Permanent(fmt.Errorf("%w; the job was deleted, or the signal's key is not exactly its row id", err))
		}
		return d.Backoff().Outcome(d.Attempt, fmt.Errorf("signal %q for job %.100q: %w", signal.Name, signal.Job, err))
	})
	// An unread signal must not hold back the later ones for its job, as it would in a FIFO queue.
	t := a.table
	t.GroupValue = workflow.SignalQueue(receiver.Name)
	t.FIFO = false
	q := a.db.Queue(t)
	var options []Option
	if keep := a.keep.completed; keep > keepSignals {
		options = append(options, KeepCompleted(keepSignals))
	}
	a.addQueue(q, signalWorkers, defaultTimeout, options, handler, func(o settle.Options) *settle.Subscription {
		return a.Runtime.Handle(q, handler, o)
	})
}

// deliverSignal delivers a signal. If a worker holds the job of a fresh one, the job is often just about to
// wait for it. The delivery is then repeated as soon as this process has released the job, which is faster
// and cheaper than a snooze.
func deliverSignal(ctx context.Context, table *engine.Queue, signal workflow.Signal, isFresh bool) (workflow.Progress, error) {
	released, stop := workflow.WatchEnd(workflow.JobRef{DB: table.Database(), Table: table.Table().Name, ID: signal.Job, Run: true})
	defer stop()
	progress, err := engine.DeliverSignal(ctx, table, signal)
	if err != nil || !isFresh || progress < workflow.JobRuns {
		return progress, err
	}
	select {
	case <-released:
	case <-time.After(runningJobPause):
		if progress == workflow.JobRuns {
			return progress, nil
		}
	}
	return engine.DeliverSignal(ctx, table, signal)
}

// signalPause returns how long an unread signal is snoozed.
func signalPause(signal workflow.Signal, progress workflow.Progress, snoozes int) time.Duration {
	first, longest := runningJobPause, maxSignalPause
	if progress == workflow.Unread {
		first = idleJobPause
	}
	switch {
	case progress == workflow.JobRunsAndWaits, progress == workflow.JobRuns && signal.Push:
		longest = maxWakingPause
	case signal.Push:
		longest = maxPushPause
	}
	return pauses.Double(first, longest, snoozes)
}

// UseChildren implements [workflow.Host].
func (h workflowHost[Q]) UseChildren() {
	batch.ChildrenOf(h.a.batches.Batches).Use()
	h.a.batches.markUsed()
}

// Job implements [workflow.Host].
func (h workflowHost[Q]) Job(o workflow.Origin) (workflow.Job, error) {
	a := h.a
	var need string
	switch t := o.Table; {
	case o.DB != any(a.db.Database()) || t.Name != a.table.Name || t.Schema != a.table.Schema || t.Group == "":
		need = fmt.Sprintf("a queue of the app's table %q; use App.Queue", a.table.Name)
	case t.Key == "" || t.Snoozes == "" || t.Batch == "":
		need = "the columns Key, Snoozes and Batch; describe the table with sqlq.Jobs"
	case o.HasDeadTable:
		need = "dead letters in the job's own table, where a job keeps its id; remove Options.DeadLetter, or name a group"
	default:
		return batch.WorkflowJob(a.batches.Batches, o, a.attemptLimit), nil
	}
	return nil, settle.Permanent(fmt.Errorf("%w: signals and child jobs need %s", errors.ErrUnsupported, need))
}

// attemptLimit returns the attempt limit of a queue, if this app consumes it.
func (a *App[Q]) attemptLimit(queue string) (limit int, known bool) {
	a.queuesMu.Lock()
	defer a.queuesMu.Unlock()
	if c := a.queues[queue]; c != nil {
		return c.maxAttempts, true
	}
	return 0, false
}
