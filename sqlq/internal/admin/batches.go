package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file keeps the counts of job batches correct during retention and redrives.

// inUnfinishedBatch returns the condition that a row t is a member of an unfinished batch. jobs is
// the job table, and t may be in its dead-letter table. The condition is empty if the job table has
// no batches. It looks for the column itself, because a queue's description may omit it.
func (q *Queue) inUnfinishedBatch(ctx context.Context, ex driver.Execer, jobs, rows *schema.Layout) (condition, column string, err error) {
	column = schema.FirstOf(q.table.Batch, "batch_id")
	if _, ok := schema.ColumnsOf(rows)[column]; !ok {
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
	column = "t." + d.Quote(column)
	return fmt.Sprintf("(%s IS NOT NULL AND (SELECT 1 FROM %s AS b WHERE b.id = %[1]s AND b.finished_at IS NULL) IS NOT NULL)",
		column, schema.QuotedName(d, jobs.Place(), batches)), column, nil
}

// spareBatches makes a purge keep the members of unfinished batches, whose final states are yet to
// be counted.
func (q *Queue) spareBatches(ctx context.Context, ex driver.Execer, jobs *schema.Layout, p *purge) (*purge, error) {
	member, _, err := q.inUnfinishedBatch(ctx, ex, jobs, p.l)
	if err != nil {
		return nil, q.db.Dialect.Explain(q.name, fmt.Errorf("looking for batches: %w", err))
	}
	if member != "" {
		p.spare = " AND NOT " + member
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
