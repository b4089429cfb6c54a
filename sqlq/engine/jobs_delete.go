package engine

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admin"
)

// DeleteJobs deletes the jobs that match a filter, with their arguments, headers, errors, steps and results.
// An empty f.State stands for every state, including completed and dead. An empty filter is an error.
// f.DeadLetter names the queue's dead-letter queue; in a table with groups, the default is NAME.dead.
// Without a State, the call also finds the dead letters in other groups that record this queue as their origin.
// It never deletes a dead letter that records another queue.
//
// A running job is not deleted. DeleteJobs then deletes the others, and returns an error that matches
// [sqlq.ErrInFlight]. A nil error means that no matching job was left. Jobs are deleted in transactions
// of up to 1,000, and the call can be repeated after any error.
//
// The unique key of a deleted job is free, or goes back to the job that it has superseded. A key with
// Unique.For stays held only if a handler has completed the job; see [Queue.ReleaseUnique].
// A member of a batch keeps its count, and counts as cancelled if it was waiting.
// The completion jobs of an unfinished batch count as [sqlq.JobWaiting], unless f.AsOf is set; see also
// [sqlq.JobResult].OpenBatches.
// A job's descendants are deleted with it. A child that its unfinished parent still needs is kept unless the parent is
// deleted too, and the error names the parent. See also [sqlq.JobResult].Parents.
// If an outbox resends a job, its record is marked and emptied.
func (q *Queue) DeleteJobs(ctx context.Context, f sqlq.JobFilter) (sqlq.JobResult, error) {
	return q.admin.DeleteJobs(ctx, admin.Deletion{Filter: f})
}

// DeleteJobsIn is like [Queue.DeleteJobs], but selects and deletes in the caller's transaction. After
// [sqlq.ErrInFlight], the transaction remains usable, and a commit deletes the other jobs. After any other
// error, roll back.
func (q *Queue) DeleteJobsIn(ctx context.Context, tx Execer, f sqlq.JobFilter) (sqlq.JobResult, error) {
	if tx == nil {
		return sqlq.JobResult{}, fmt.Errorf("%s: the transaction is nil; pass one, or use DeleteJobs", q.Name())
	}
	return q.admin.DeleteJobs(ctx, admin.Deletion{Filter: f, Tx: tx})
}

// DeleteTableJobs is like [Queue.DeleteJobs] for all queues of the table, or like [Queue.DeleteJobsIn] if tx is
// not nil. It is meant for package app.
func (q *Queue) DeleteTableJobs(ctx context.Context, tx Execer, f sqlq.JobFilter, groups action.Groups) (sqlq.JobResult, error) {
	return q.admin.DeleteJobs(ctx, admin.Deletion{Filter: f, Tx: tx, Table: &groups})
}
