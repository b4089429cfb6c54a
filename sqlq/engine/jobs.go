package engine

import (
	"context"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admin"
)

// This file declares the methods of [sqlq.Browser]. Package admin implements them.

var _ sqlq.Browser = (*Queue)(nil)

// Job implements [sqlq.Browser].
func (q *Queue) Job(ctx context.Context, id, deadLetter string) (sqlq.Job, error) {
	return q.admin.Job(ctx, id, deadLetter)
}

// CountJobs implements [sqlq.Browser].
//
// Use CountJobs for a dashboard, [Queue.Depth] for monitoring, and [Queue.Len] for an exact total.
func (q *Queue) CountJobs(ctx context.Context, deadLetter string) ([]sqlq.JobCount, error) {
	return q.admin.CountJobs(ctx, deadLetter)
}

// Jobs implements [sqlq.Browser].
//
// Use Jobs to browse or search one state, [Queue.List] to visit every message, and
// [Queue.SelectJobs] for the ids of a bulk change.
func (q *Queue) Jobs(ctx context.Context, query sqlq.JobQuery) (sqlq.JobPage, error) {
	return q.admin.Jobs(ctx, query)
}

// SelectJobs implements [sqlq.Browser]. Without f.AsOf, it selects among the jobs that exist when
// the call begins.
//
// Use SelectJobs before [Queue.ChangeJobs], [Queue.Jobs] to browse or search one state, and
// [Queue.List] to visit every message.
func (q *Queue) SelectJobs(ctx context.Context, f sqlq.JobFilter) ([]string, error) {
	return q.admin.SelectJobs(ctx, f)
}

// ChangeJobs implements [sqlq.Browser].
func (q *Queue) ChangeJobs(ctx context.Context, ids []string, c sqlq.JobChange) (sqlq.JobResult, error) {
	if c.Action == sqlq.JobRunAgain {
		return q.admin.RunAgain(ctx, ids, c, q)
	}
	return q.admin.ChangeJobs(ctx, ids, c)
}

// TableJobs returns a reader for the jobs of all queues in the table. It is meant for package settleui.
func (q *Queue) TableJobs() action.Reader { return admin.TableJobs{Queue: q.admin} }

// WithQueue implements [sqlq.Browser].
func (q *Queue) WithQueue(name string) sqlq.Browser { return q.sibling(name) }

// sibling returns the queue with the given name in the same table.
func (q *Queue) sibling(name string) *Queue {
	if name == q.table.GroupValue {
		return q
	}
	t := q.table.Table
	t.GroupValue = name
	return NewQueue(q.db, t)
}

// Queues implements [sqlq.Browser]. It runs one index lookup per queue.
//
// Use Queues to pair each queue with its dead-letter queue, and [Queue.QueueNames] for a flat list
// of names.
func (q *Queue) Queues(ctx context.Context) ([]sqlq.TableQueue, error) {
	return q.admin.Queues(ctx)
}

// QueuesWithJob is like [Queue.Queues], but returns only the queues that have a job or a dead letter with the
// given row id or Message.ID. Its number of queries does not depend on that of the queues. Finding a Message.ID
// scans the table, unless its ID column is text. After an error, the result has the queues found until then.
func (q *Queue) QueuesWithJob(ctx context.Context, id string) ([]sqlq.TableQueue, error) {
	return q.admin.QueuesWithJob(ctx, id)
}
