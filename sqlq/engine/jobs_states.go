package engine

import (
	"context"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// StatesOf returns the jobs with the given row ids, by id, whichever group of the table has them. It omits
// those that are gone, and runs one query per 10,000 ids. Only ID, Group, Status, Attempts, Cause and
// Final are set.
//
// If deadLetter names a table, StatesOf looks there too, and the Status of its rows is [sqlq.JobDead]. A row
// in a dead-letter group has the Status of an ordinary job of that group.
func (q *Queue) StatesOf(ctx context.Context, ids []string, deadLetter string) (map[string]sqlq.Job, error) {
	return q.admin.StatesOf(ctx, ids, deadLetter)
}

// StatesIn is like [Queue.StatesOf], but reads in tx unless that is nil.
func (q *Queue) StatesIn(ctx context.Context, tx driver.Execer, ids []string, deadLetter string) (map[string]sqlq.Job, error) {
	return q.admin.StatesIn(ctx, tx, ids, deadLetter)
}

// MayBeDeadIn returns row ids that include those of the dead letters of the whole table, and of the table that
// deadLetter names, if any. It stops once it has limit ids or more. It reads in tx unless that is nil.
func (q *Queue) MayBeDeadIn(ctx context.Context, tx driver.Execer, deadLetter string, limit int) ([]string, error) {
	return q.admin.MayBeDeadIn(ctx, tx, deadLetter, limit)
}
