package admin

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes jobs that have children for retention and for the dead-letter queue. Both delete any other job
// with one statement.

// treeDeletion deletes those of some jobs that still meet a condition, with their dependents.
type treeDeletion struct {
	ids       []any
	condition string // on a row t
	args      schema.Args
	// keepsUnfinished spares a job that has a waiting or dead descendant, and all signals. A running descendant
	// always spares its job.
	keepsUnfinished bool
}

// deleteTrees applies a deletion in one transaction. It returns how many of its jobs it has deleted, and
// why it has kept one of the others.
func (q *Queue) deleteTrees(ctx context.Context, t treeDeletion) (deleted int64, obstacle, err error) {
	j, err := q.jobsOn(ctx, q.db.DB)
	if err != nil {
		return 0, nil, err
	}
	e := &erasure{bulkChange: &bulkChange{jobs: j}, home: j.l, keepsSignals: t.keepsUnfinished}
	t.args["among"] = q.db.Dialect.List(t.ids)
	qualifying := fmt.Sprintf("SELECT %s FROM %s WHERE %s AND %s", j.l.Out(schema.RoleID, "t"), schema.TableByID(j.l), j.l.Among("t"), unindexed(t.condition))
	err = database.CommitLimited(ctx, q.db, func(tx driver.Execer) error {
		ctx := database.StatementContext(ctx, q.db)
		locked, err := e.read(ctx, tx, t.ids, true)
		if err != nil {
			return err
		}
		rows := make(erasedRows)
		err = e.runOn(ctx, tx, driver.Step{ByID: true}, qualifying, t.args, func(found driver.Rows) error {
			var id any
			err := found.Scan(&id)
			if row := locked.find(id); row != nil && e.spares(row) == nil {
				rows[schema.IDText(id)] = row
			}
			return err
		})
		if err != nil {
			return err
		}
		if err := e.lockDependents(ctx, tx, rows); err != nil {
			return err
		}
		var doomed []any
		obstacle = nil
		for _, row := range rows {
			if row.obstacle != nil {
				obstacle = row.obstacle
			} else if !t.keepsUnfinished || !row.hasUnfinishedDependent {
				doomed = append(doomed, row.ID)
			}
		}
		deleted = int64(len(doomed))
		return e.delete(ctx, tx, withDependents(rows, doomed))
	})
	if err != nil {
		return 0, nil, err
	}
	return deleted, obstacle, nil
}
