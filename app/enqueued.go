package app

import (
	"context"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
)

// This file records the queues of EnqueueOnly in the control table, if their rows do not show that they are
// waiting jobs. The web UI and the command can then change them along with the other queues.

const declareTimeout = 5 * time.Second

type enqueuedQueues struct {
	seen sync.Map // by name

	mu      sync.Mutex // guards pending
	pending []sqlq.Browser
}

func (e *enqueuedQueues) add(queues ...sqlq.Browser) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.pending = append(e.pending, queues...)
}

func (e *enqueuedQueues) take() (queues []sqlq.Browser) {
	e.mu.Lock()
	defer e.mu.Unlock()
	queues, e.pending = e.pending, nil
	return queues
}

// noteEnqueued has Migrate or Run record a queue.
func (a *App[Q]) noteEnqueued(name string, q Q) {
	if a.table.FinalState != "" && !action.MovesRows(a.table) {
		return
	}
	if _, seen := a.enqueued.seen.LoadOrStore(name, true); !seen {
		a.enqueued.add(q)
		a.duringRun(func() { a.declareEnqueued(context.Background()) })
	}
}

// declareEnqueued records the pending queues. A failure is only logged, because enqueuing needs no record.
func (a *App[Q]) declareEnqueued(ctx context.Context) {
	ctx, cancel := context.WithTimeout(logs.With(ctx, a.Runtime.Logger), declareTimeout)
	defer cancel()
	if queues := a.enqueued.take(); len(queues) > 0 && action.Declare(ctx, a.Control, queues) != nil {
		a.enqueued.add(queues...)
	}
}
