package app

import (
	"context"
	"encoding/json"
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
	// A signal for a running job is snoozed, for twice as long each time.
	firstSignalPause = 10 * time.Millisecond
	maxSignalPause   = time.Second
	// keepSignals is how long a delivered signal keeps its row. Its job has a copy of the value.
	keepSignals = time.Hour
)

// workflowHost implements [workflow.Host] for the router of an app.
type workflowHost[Q Queue] struct{ a *App[Q] }

// Accept implements [workflow.Host]. Each signal has a queue of its own, so that only the processes that know the
// signal consume it, and no pause or limit of its job's queue holds it back.
func (h workflowHost[Q]) Accept(name string, check func(*settle.Delivery) (json.RawMessage, error)) {
	a := h.a
	a.usesSignals.Store(true)
	table := engine.NewQueue(a.db.Database(), a.table)
	handler := settle.Handler(func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		signal := workflow.SignalOf(name, d)
		err := signal.Check()
		if err == nil {
			signal.Value, err = check(d)
		}
		if err = settle.Permanent(err); err == nil {
			err = engine.DeliverSignal(ctx, table, signal)
		}
		switch {
		case err == nil:
			return settle.Ack()
		case errors.Is(err, sqlq.ErrInFlight):
			d.SetJobPolicy(&hook.JobPolicy{AwaitsJob: true})
			return settle.Snooze(pauses.Double(firstSignalPause, maxSignalPause, d.Snoozes))
		case errors.Is(err, sqlq.ErrNotFound):
			err = settle.Permanent(fmt.Errorf("%w; the signal's key must be the id of its job", err))
		}
		return d.Backoff().Outcome(d.Attempt, fmt.Errorf("signal %q for job %.100q: %w", name, signal.Job, err))
	})
	q := a.consumedQueue(workflow.SignalQueue(name), nil)
	var options []Option
	if keep := a.keep.completed; keep > keepSignals {
		options = append(options, KeepCompleted(keepSignals))
	}
	a.addQueue(q, signalWorkers, defaultTimeout, options, handler, func(o settle.Options) *settle.Subscription {
		return a.Runtime.Handle(q, handler, o)
	})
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
