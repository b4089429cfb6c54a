package engine

import (
	"context"

	"github.com/settlemq/settle/sqlq"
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
