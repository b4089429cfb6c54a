package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps the counts of job batches correct during retention, redrives and deletions.

// batchColumn returns the column with the batch of a row t, or "". It looks for the column itself, because
// a queue's description may omit it.
func (q *Queue) batchColumn(rows *schema.Layout) string {
	name := schema.FirstOf(q.table.Batch, "batch_id")
	if _, ok := schema.ColumnsOf(rows)[name]; !ok {
		return ""
	}
	return "t." + q.db.Dialect.Quote(name)
}

// inUnfinishedBatch returns the condition that a row t is a member of an unfinished batch. jobs is
// the job table, and t may be in its dead-letter table. The condition is empty if the job table has
// no batches.
func (q *Queue) inUnfinishedBatch(ctx context.Context, ex driver.Execer, jobs, rows *schema.Layout) (condition, column string, err error) {
	if column = q.batchColumn(rows); column == "" {
		return "", "", nil
	}
	d := q.db.Dialect
	batches, parts := schema.BatchTables(jobs.Name)
	found, err := d.Found(ctx, ex, jobs.Place(), parts) // the second table to be created
	if errors.As(err, new(*settle.ConfigError)) {       // no table can have that name
		return "", "", nil
	} else if err != nil || len(found) == 0 {
		return "", "", err
	}
	return fmt.Sprintf("(%s IS NOT NULL AND (SELECT 1 FROM %s AS b WHERE b.id = %[1]s AND b.finished_at IS NULL) IS NOT NULL)",
		column, schema.QuotedName(d, jobs.Place(), batches)), column, nil
}

// spareBatches makes a purge keep the members of unfinished batches, whose final states are yet to
// be counted.
func (q *Queue) spareBatches(ctx context.Context, ex driver.Execer, jobs *schema.Layout, p *purge) (*purge, error) {
	member, column, err := q.inUnfinishedBatch(ctx, ex, jobs, p.l)
	if err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("looking for batches: %w", err))
	}
	if member != "" {
		p.spare = " AND NOT " + member
		p.jobs, p.isChild = jobs, isChild(jobs, column)
	}
	return p, nil
}

// extendBatches adds the destination of each redriven member to the queues of its batch. A batch
// takes a row outside its queues for a dead letter.
func (at *deadStore) extendBatches(ctx context.Context, todo []*deadRow) error {
	byQueue := make(map[string][]any)
	for _, b := range todo {
		if b.action == deadletter.ActionRedrive && at.home.Has(schema.RoleGroup) && (at.moves || b.letter.To != at.l.GroupValue) {
			byQueue[b.letter.To] = append(byQueue[b.letter.To], b.id)
		}
	}
	if len(byQueue) == 0 {
		return nil
	}
	member, column, err := at.q.inUnfinishedBatch(ctx, at.q.db.DB, at.home, at.l)
	if member == "" {
		return err
	}
	if found, err := at.anyMember(ctx, column, todo); !found {
		return err
	}
	db := at.q.db
	_, parts := schema.BatchTables(at.home.Name)
	text := fmt.Sprintf("INSERT INTO %s (batch_id, queue, part_key, added) SELECT DISTINCT %s, %s, %s, 0 FROM %s AS t WHERE %s AND %s",
		schema.QuotedName(db.Dialect, at.home.Place(), parts), column, at.home.In(schema.RoleGroup, ":queue"), at.home.In(schema.RoleGroup, ":key"), at.l.Ref(), at.l.Among("t"), member)
	var steps []driver.Step
	for queue, ids := range byQueue {
		step := driver.Step{ByID: true}
		if step.SQL, step.Args, err = schema.Bind(db.Dialect, text, schema.Args{"queue": queue, "key": schema.NewID(), "among": db.Dialect.List(ids)}); err != nil {
			return err
		}
		steps = append(steps, step)
	}
	return db.Batch(ctx, db.Durable, func() []driver.Step { return steps })
}

// anyMember reports whether one of the dead letters belongs to a batch. Redriving the others needs no
// privilege on the tables of batches.
func (at *deadStore) anyMember(ctx context.Context, column string, todo []*deadRow) (found bool, err error) {
	ids := make([]any, len(todo))
	for i, b := range todo {
		ids[i] = b.id
	}
	text := fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s AND COALESCE(%s, %[3]s) IS NOT NULL", at.l.Ref(), at.l.Among("t"), column) // COALESCE rules out the index of batches
	err = at.runOn(ctx, database.Primary(at.q.db), text, &schema.Values{Among: at.q.db.Dialect.List(ids)}, func(driver.Rows) error {
		found = true
		return nil
	})
	return found, err
}

// confirmNoBatchTable is [ConfirmAbsent] for a table of batches.
func (e *erasure) confirmNoBatchTable(ctx context.Context, ex driver.Execer, name string) error {
	if err := ConfirmAbsent(ctx, e.q.db, ex, schema.QuotedName(e.q.db.Dialect, e.home.Place(), name)); err != nil {
		return fmt.Errorf("some jobs belong to batches, so this account needs SELECT on %s: %w", name, err)
	}
	return nil
}

// keepCounts stores the outcomes of locked members that are about to be deleted. A waiting member counts as
// cancelled.
//
// Each outcome is a part with a negative count. For every outcome but success, a second part offsets that
// count, so the plain sum of all parts leaves out only the erased successes.
func (e *erasure) keepCounts(ctx context.Context, tx driver.Execer, members []any) error {
	if len(members) == 0 {
		return nil
	}
	_, parts := schema.BatchTables(e.home.Name)
	member, column, err := e.q.inUnfinishedBatch(ctx, tx, e.home, e.l)
	if err != nil {
		return err
	}
	if member == "" {
		return e.confirmNoBatchTable(ctx, tx, parts)
	}
	d := e.q.db.Dialect
	parts = schema.QuotedName(d, e.home.Place(), parts)
	literal := func(outcome sqlq.FinalState) string {
		if outcome == schema.MemberPending {
			outcome = sqlq.FinalCancelled
		}
		return "'" + string(outcome) + "'"
	}
	outcome := literal(sqlq.FinalDead)
	if !e.dead {
		l := *e.l
		preset := sqlq.Jobs("", "")
		l.Batch = schema.FirstOf(l.Batch, preset.Batch)
		l.FinalState = schema.FirstOf(l.FinalState, preset.FinalState)
		l.ProcessedAt = schema.FirstOf(l.ProcessedAt, preset.ProcessedAt)
		l.LockedUntil = schema.FirstOf(l.LockedUntil, preset.LockedUntil)
		outcome = schema.MemberOutcome(&l, parts, literal)
	}
	type part struct{ batch, outcome string }
	counts := make(map[part]int64)
	text := d.Latest(fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND %s", column, outcome, e.l.Ref(), e.l.Among("t"), unindexed(member)))
	err = e.runOn(ctx, tx, driver.Step{ByID: true}, text, schema.Args{"among": d.List(members)}, func(rows driver.Rows) error {
		var p part
		err := rows.Scan(&p.batch, &p.outcome)
		counts[p]++
		return err
	})
	var steps []driver.Step
	insert := func(p part, added int64) {
		var step driver.Step
		if err == nil {
			step.SQL, step.Args, err = schema.Bind(d, "INSERT INTO "+parts+" (batch_id, queue, part_key, added) VALUES (:batch, '', :key, :added)",
				schema.Args{"batch": p.batch, "key": schema.ErasedPart + p.outcome + " " + schema.NewID(), "added": added})
		}
		steps = append(steps, step)
	}
	for p, n := range counts {
		insert(p, -n)
		if p.outcome != string(sqlq.FinalSucceeded) {
			insert(p, n)
		}
	}
	if err != nil || len(steps) == 0 {
		return err
	}
	return tx.Batch(ctx, steps)
}
