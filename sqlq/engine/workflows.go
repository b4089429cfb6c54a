package engine

import (
	"context"

	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq/internal/admin"
)

// This file declares what workflows need of a queue. Package admin implements it.

func init() { admin.Of = func(owner any) *admin.Queue { return owner.(*Queue).admin } }

// Resume returns a dead or cancelled job to the queue, with all its attempts. The job keeps its id, its stored
// steps and its signals. It runs its failed child jobs again, and keeps the results of the others. Like a redrive,
// Resume removes the job's expiry. A job that was cancelled while it ran becomes due after one lease, so that its two
// runs cannot overlap.
//
// The job takes its unique key again, unless that was held for a period or only while waiting. If another job has
// the key, the error names that job and matches [settle.ErrDuplicate].
//
// Resume returns [sqlq.ErrNotResumable] for a job in another state, and [sqlq.ErrNotFound] for one of another queue
// or in a dead-letter table. It returns [errors.ErrUnsupported] unless the table has the columns of [sqlq.Jobs].
func (q *Queue) Resume(ctx context.Context, id string) error { return q.admin.Resume(ctx, id) }

// DeliverSignal wakes the job of a signal if it waits for that signal. The job may be in any queue of the table.
// DeliverSignal is meant for package app.
func DeliverSignal(ctx context.Context, table *Queue, signal workflow.Signal) (workflow.Progress, error) {
	return table.admin.DeliverSignal(ctx, signal)
}
