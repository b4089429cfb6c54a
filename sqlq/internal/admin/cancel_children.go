package admin

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file passes the cancellation of a job on to its children. It sets the batches of the job's calls to cancelling
// in the same transaction, so the batch service of every process finds them without a search.

var cancelCallsTask = outage.Task{Name: "cancelling the children of a job", Effect: "they may start until the batch service has found them", Once: true}

// passCancelOn runs in the transaction that cancels locked jobs. It also announces the batches that they
// are members of.
func (m *messages) passCancelOn(ctx context.Context, tx driver.Execer, ids ...any) error {
	l, db := m.l, m.q.db
	column := m.q.batchColumn(l)
	if column == "" || !l.Has(schema.RoleSteps) {
		return nil
	}
	j := &jobs{messages: m, l: l}
	var parents []any
	fields := []string{l.Out(schema.RoleID, "t"), column, isParent(l)}
	err := j.readByID(ctx, tx, ids, fields, noLock, func(rows driver.Rows) error {
		var id any
		var batch sql.NullString
		var hasChildren int
		err := rows.Scan(&id, &batch, &hasChildren)
		if batch.Valid {
			database.AnnounceBatch(db, l.Name, database.BatchNotice{ID: batch.String, Uncommitted: true})
		}
		if hasChildren == 1 {
			parents = append(parents, id)
		}
		return err
	})
	if err != nil || len(parents) == 0 {
		return err
	}
	// An account that only cancels jobs may have no privilege on the tables of batches.
	err = database.WithinStages(ctx, db, tx, func(tx driver.Execer) error {
		_, err := j.cancelCalls(ctx, tx, parents)
		return err
	})
	if errors.Is(err, database.ErrTxAborted) {
		return err
	}
	m.q.cancelCallsCheck.Record(ctx, database.Logger(db), cancelCallsTask, err)
	database.AnnounceBatch(db, l.Name, database.BatchNotice{Cancelling: true, Uncommitted: true})
	return nil
}

// isParent returns a field that is 1 if the job t has started children, and otherwise 0.
func isParent(l *schema.Layout) string {
	if !l.Has(schema.RoleSteps) {
		return "0"
	}
	return "CASE WHEN " + schema.HasChildren("t."+l.Q(schema.RoleSteps)) + " THEN 1 ELSE 0 END"
}

// CancelCalls sets the closed batches of the calls of jobs to cancelling. It returns all their batches, because a
// finished one may have a dead member whose children are running.
func (q *Queue) CancelCalls(ctx context.Context, tx driver.Execer, parents []any) ([]string, error) {
	j, err := q.jobsOn(ctx, tx)
	if err != nil {
		return nil, err
	}
	return j.cancelCalls(ctx, tx, parents)
}

func (j *jobs) cancelCalls(ctx context.Context, tx driver.Execer, parents []any) (batches []string, err error) {
	l, d := j.l, j.q.db.Dialect
	links := fmt.Sprintf("SELECT c.batch_id FROM %s AS c WHERE %s", schema.QuotedName(d, l.Place(), schema.ChildrenTable(l.Name)), d.Among(l, "c.job_id"))
	for part := range slices.Chunk(parents, eraseStep) {
		err := j.runOn(ctx, tx, driver.Step{Walk: true}, links, schema.Args{"among": d.List(part)}, func(rows driver.Rows) error {
			batches = append(batches, "")
			return rows.Scan(&batches[len(batches)-1])
		})
		if err != nil {
			return nil, err
		}
	}
	slices.Sort(batches)
	table, _ := schema.BatchTables(l.Name)
	var writes []rowWrite
	for part := range slices.Chunk(batches, schema.RowsPerStatement(d, eraseStep)) {
		among, args := schema.AmongBatches(d, "id", part)
		// COALESCE keeps MySQL from locking a range of the index of states.
		text := fmt.Sprintf("UPDATE %s SET state = 'cancelling' WHERE %s AND COALESCE(state, '') = 'closed'", schema.QuotedName(d, l.Place(), table), among)
		writes = append(writes, rowWrite{text: text, args: args})
	}
	if err := j.writeRows(ctx, tx, writes); err != nil {
		return nil, err
	}
	return batches, j.cancelRevived(ctx, tx, batches)
}

// cancelRevived cancels the children that were redriven or resumed after their batch had finished. Such a batch cannot
// be cancelled, and only the parent's next run would have moved the children to a new one.
func (j *jobs) cancelRevived(ctx context.Context, tx driver.Execer, batches []string) error {
	l, d := j.l, j.q.db.Dialect
	table, _ := schema.BatchTables(l.Name)
	column := j.q.batchColumn(l)
	pending := fmt.Sprintf("t.%s IS NULL AND t.%s IS NULL", l.Q(schema.RoleProcessedAt), l.Q(schema.RoleFinalState))
	var found, locked []any
	for part := range slices.Chunk(batches, schema.RowsPerStatement(d, eraseStep)) {
		among, args := schema.AmongBatches(d, column, part)
		// IS TRUE rules out the index of waiting jobs, which would read the whole backlog.
		text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND (%s) IS TRUE AND (SELECT b.finished_at FROM %s AS b WHERE b.id = %s) IS NOT NULL",
			l.Out(schema.RoleID, "t"), l.Ref(), among, pending, schema.QuotedName(d, l.Place(), table), column)
		err := j.runOn(ctx, tx, driver.Step{Walk: true}, text, args, func(rows driver.Rows) error {
			found = append(found, nil)
			return rows.Scan(&found[len(found)-1])
		})
		if err != nil {
			return err
		}
	}
	for part := range slices.Chunk(found, schema.RowsPerStatement(d, eraseStep)) {
		fields := []string{l.Out(schema.RoleID, "t"), "CASE WHEN " + pending + " THEN 1 ELSE 0 END"}
		err := j.readByID(ctx, tx, part, fields, waitForLock, func(rows driver.Rows) error {
			var id any
			var isPending int
			err := rows.Scan(&id, &isPending)
			if isPending == 1 {
				locked = append(locked, id)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	_, err := j.q.CancelLocked(ctx, tx, locked)
	return err
}

// CancelLocked cancels jobs of any queues, and returns their number. They must be locked and unfinished. It notifies no
// consumer, and passes no unique key on. It cancels none if the table has custom Drop statements.
func (q *Queue) CancelLocked(ctx context.Context, tx driver.Execer, ids []any) (cancelled int64, err error) {
	j, err := q.jobsOn(ctx, tx)
	if err != nil || j.set.cancel == nil {
		return 0, err
	}
	ctx = database.StatementContext(ctx, q.db)
	for part := range slices.Chunk(ids, schema.RowsPerStatement(q.db.Dialect, eraseStep)) {
		if err := j.passCancelOn(ctx, tx, part...); err != nil {
			return 0, err
		}
		w := setWrite{ex: tx, vs: j.values(schema.Values{Among: q.db.Dialect.List(part)})}
		j.setCancelled(w.vs)
		n, err := w.write(ctx, j.set.cancel)
		if err != nil {
			return 0, err
		}
		cancelled += n
	}
	return cancelled, nil
}
