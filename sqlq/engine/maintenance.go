package engine

import (
	"context"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
)

// This file declares the methods for dead letters, depth and retention.
// Package admin implements them.

var _ deadletter.Source = (*Queue)(nil)

// DeadLetters returns the dead-letter queue that name denotes as a [settle.Options].DeadLetter: a
// group of this table, or another table ("table:NAME").
//
// The time of dead-lettering is kept in the RetryAfter column. It is unknown if the table has no
// such column, or if a custom Statements.DeadLetter does not name it.
//
// A dead letter in a group returns to the queue that its headers record, or to this queue if they
// record none. A dead-letter table keeps the original groups.
func (q *Queue) DeadLetters(name string) deadletter.Queue {
	return q.admin.DeadLetters(name)
}

var _ settle.DepthSource = (*Queue)(nil)

// Depth implements [settle.DepthSource]. Each count stops at 100,000. In-flight rows are counted
// among the first 100,000 due rows of each priority. Age is the longest time that the next row of
// any priority has been due.
//
// Only a [sqlq.Lease] records which rows are in flight. With the other forms, Ready, InWork and Age
// are nil.
//
// Use Depth for monitoring, [Queue.CountJobs] for a count by job state, and [Queue.Len] for an
// exact total.
func (q *Queue) Depth(ctx context.Context, deadLetter string) (settle.Depth, error) {
	return q.admin.Depth(ctx, deadLetter)
}

// Retention returns a service that deletes this queue's old processed rows and dead letters.
// Register it with [settle.Runtime.Add].
//
// The service deletes up to 500 rows per transaction and skips locked rows, so any number of processes
// can run it. It never deletes a row that is new, delayed or leased. An invalid configuration stops
// the runtime with a [*settle.ConfigError]. Later failures are logged, retried and listed in
// [settle.Runtime.Symptoms]. They do not fail [settle.Runtime.Ready].
func (q *Queue) Retention(r sqlq.Retention) settle.Service {
	return q.admin.Retention(r)
}
