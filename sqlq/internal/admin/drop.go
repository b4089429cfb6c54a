package admin

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Drop turns locked dead letters and cancelled jobs of any queues into dropped jobs, which cannot be redriven or
// resumed. A dead letter returns to its queue as a completed row, so the retention of that queue deletes it.
func (q *Queue) Drop(ctx context.Context, tx driver.Execer, dead []Ended, cancelled []any) error {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return err
	}
	l, d := j.l, q.db.Dialect
	var writes []rowWrite
	write := func(text, queue string, ids []any) {
		for part := range slices.Chunk(ids, schema.RowsPerStatement(d, eraseStep)) {
			writes = append(writes, rowWrite{text: text, args: schema.Args{"among": d.List(part), "dead": queue}})
		}
	}
	byQueue := make(map[string][]any)
	for _, job := range dead {
		byQueue[job.Queue] = append(byQueue[job.Queue], job.ID)
	}
	dropped := fmt.Sprintf("%s = '%s'", l.Q(schema.RoleFinalState), sqlq.FinalDropped)
	set := append(schema.Completing(l), dropped, l.Q(schema.RoleGroup)+" = "+l.In(schema.RoleGroup, ":dead"))
	for queue, ids := range byQueue {
		write(writeByID(l, set, l.Among("")), queue, ids)
	}
	isCancelled := fmt.Sprintf("%s = '%s'", l.Q(schema.RoleFinalState), sqlq.FinalCancelled)
	write(writeByID(l, []string{dropped}, allOf(l.Among(""), unindexed(isCancelled))), "", cancelled)
	return j.writeRows(ctx, tx, writes)
}
