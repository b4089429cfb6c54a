package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file changes the locked rows of a batch with a constant number of statements. The effect is that of
// the alterations in message_changes.go.

// setChanges holds the statements that change the rows :among. Each is nil if its counterpart in [changes] is.
type setChanges struct {
	cancel, runningKeys       *schema.Statement // cancel is also nil with custom Drop statements
	ends, later, laterInPlace *schema.Statement
	hasPriority, priority     *schema.Statement
}

// prepare compiles the statements. one has those for a single row.
func (c *setChanges) prepare(l *schema.Layout, one *changes, form sqlq.Form) (err error) {
	d := schema.DialectOf(l)
	compile := func(text string) *schema.Statement {
		st, failed := schema.CompileStatement(d, text)
		err = errors.Join(err, failed)
		return st
	}
	among := func(condition string) string { return allOf(l.Among(""), unindexed(condition)) }
	find := func(condition string) *schema.Statement {
		return compile(fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Out(schema.RoleID, "t"), l.Ref(), among(condition)))
	}
	write := func(condition string, set ...string) *schema.Statement {
		return compile(writeByID(l, set, among(condition)))
	}
	if one.taken == nil {
		c.cancel = write("", cancelAssignments(l, form)...)
	}
	if one.addHold != nil {
		c.runningKeys = find(fmt.Sprintf("%s AND %s IS NOT NULL", schema.MayRun(l, isLease(form)), l.Q(schema.RoleUnique)))
	}
	if one.ends != nil {
		c.ends = find(schema.ExpiresWithin(l))
	}
	var unmarked string
	if one.laterInPlace != nil {
		c.laterInPlace = write(schema.Marked(l, ""), delayAssignment(l, schema.RoleLockedUntil))
		unmarked = "NOT " + schema.Marked(l, "")
	}
	if one.later != nil {
		c.later = write(unmarked, delayAssignment(l, schema.RoleRetryAfter))
	}
	if one.priority != nil {
		to := priorityAssignment(l)
		c.hasPriority = find(to)
		c.priority = write("("+to+") IS NOT TRUE", to)
	}
	return err
}

// writeByID returns a statement that updates the rows which a condition selects by id. Without assignments,
// it deletes them.
func writeByID(l *schema.Layout, set []string, condition string) string {
	if d, ok := schema.DialectOf(l).(schema.IDWriter); ok && l.Column(schema.RoleID).Index != "" {
		return d.WriteByID(l, set, condition)
	}
	if len(set) == 0 {
		return fmt.Sprintf("DELETE FROM %s WHERE %s", l.Ref(), condition)
	}
	return fmt.Sprintf("UPDATE %s SET %s WHERE %s", l.Ref(), strings.Join(set, ", "), condition)
}

// setWrite is the change of one batch.
type setWrite struct {
	*bulkChange
	ex   driver.Execer
	rows []*candidate
	vs   *schema.Values
}

// changeAll changes locked rows, and returns how many it has changed. A trigger may have kept the others.
func (b *bulkChange) changeAll(ctx context.Context, ex driver.Execer, rows []*candidate) (changed int64, err error) {
	for part := range slices.Chunk(rows, schema.RowsPerStatement(b.q.db.Dialect, changeBatch)) {
		n, err := b.changePart(ctx, ex, part)
		changed += n
		if err != nil {
			return changed, err
		}
	}
	return changed, nil
}

func (b *bulkChange) changePart(ctx context.Context, ex driver.Execer, rows []*candidate) (int64, error) {
	ids := make([]any, len(rows))
	for i, row := range rows {
		ids[i] = row.ID
	}
	w := setWrite{b, ex, rows, b.values(schema.Values{Among: b.q.db.Dialect.List(ids)})}
	switch {
	case b.Action == sqlq.JobRunNow:
		return w.runNow(ctx)
	case b.Action == sqlq.JobSetPriority:
		return w.setPriority(ctx)
	}
	if err := b.endResends(ctx, ex, ids...); err != nil {
		return 0, err
	}
	if b.set.cancel == nil {
		return w.dropEach(ctx)
	}
	if err := b.passCancelOn(ctx, ex, ids...); err != nil {
		return 0, err
	}
	return w.cancelAll(ctx)
}

func (w setWrite) runNow(ctx context.Context) (int64, error) {
	switch expired, err := w.find(ctx, w.set.ends); {
	case err != nil:
		return 0, err
	case len(expired) > 0:
		return 0, errExpiresFirst
	}
	return w.write(ctx, w.set.laterInPlace, w.set.later)
}

// setPriority does not write the rows that have the priority, because a pool may count only changed rows.
func (w setWrite) setPriority(ctx context.Context) (int64, error) {
	w.vs.Priority = int64(w.Priority)
	same, err := w.find(ctx, w.set.hasPriority)
	if err != nil || len(same) == len(w.rows) {
		return int64(len(same)), err
	}
	n, err := w.write(ctx, w.set.priority)
	return int64(len(same)) + n, err
}

// cancelAll needs further statements only for jobs with a unique key.
func (w setWrite) cancelAll(ctx context.Context) (int64, error) {
	w.setCancelled(w.vs)
	runs := func(row *candidate) bool { return sqlq.State(row.state) == sqlq.StateInFlight }
	if !isLease(w.q.table.Form) || slices.ContainsFunc(w.rows, runs) {
		running, err := w.find(ctx, w.set.runningKeys)
		if err != nil {
			return 0, err
		}
		for _, id := range running {
			one := *w.vs
			one.ID = id
			if _, err := w.holdRunningKey(ctx, w.ex, one); err != nil {
				return 0, err
			}
		}
	}
	n, err := w.write(ctx, w.set.cancel)
	if err != nil {
		return n, err
	}
	keys := make([]string, len(w.rows))
	for i, row := range w.rows {
		keys[i] = row.unique.String
	}
	return n, w.l.ReturnKeys(ctx, w.ex, w.l.GroupValue, keys...)
}

// dropEach runs the table's custom statements, which take one row.
func (w setWrite) dropEach(ctx context.Context) (changed int64, err error) {
	for _, row := range w.rows {
		n, err := w.q.cancelRow(schema.IDText(row.ID)).make(ctx, w.ex, w.messages, w.values(schema.Values{ID: row.ID}))
		if err != nil || n == 0 {
			return changed, err
		}
		changed++
	}
	return changed, nil
}

// find returns the ids that a query selects. A nil query selects none.
func (w setWrite) find(ctx context.Context, query *schema.Statement) (ids []any, err error) {
	if query == nil {
		return nil, nil
	}
	scan := func(rows driver.Rows) (err error) {
		for err == nil && rows.Next() {
			ids = append(ids, nil)
			err = rows.Scan(&ids[len(ids)-1])
		}
		return err
	}
	err = w.ex.Batch(ctx, []driver.Step{{SQL: query.SQL, Args: query.Args(w.vs), ByID: true, Rows: scan}})
	return ids, err
}

// write runs the statements that are not nil, and returns the number of rows that they affect.
func (w setWrite) write(ctx context.Context, statements ...*schema.Statement) (affected int64, err error) {
	var steps []driver.Step
	for _, st := range statements {
		if st != nil {
			steps = append(steps, driver.Step{SQL: st.SQL, Args: st.Args(w.vs), ByID: true, Touched: func(n int64) { affected += n }})
		}
	}
	err = w.ex.Batch(ctx, steps)
	return affected, err
}
