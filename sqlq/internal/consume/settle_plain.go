package consume

import (
	"context"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file settles the usual group, in which every delivery still owns its row, with one plain statement
// per event; see [schema.PlainSettler]. MySQL and MariaDB use it for leased rows. Unless the statements
// match every row, they are rolled back, and the batch statements settle the group.

// excludeTriggers removes the plain statements of a table that may have triggers.
func (q *Queue) excludeTriggers(ctx context.Context, l *schema.Layout, stmts *schema.Statements) error {
	d, ok := q.DB.Dialect.(schema.PlainSettler)
	if !ok || schema.LeaseOf(&l.Table) == 0 {
		return nil
	}
	found, err := d.MayHaveTriggers(ctx, database.SharedQueries(q.DB), l)
	if found {
		clear(stmts.Plain[:])
	}
	return err
}

// settlePlainly settles rows in one transaction. If done is false it has changed nothing, because an event
// has no plain statement or a row has changed. Only the batch statements can say which row.
func (s *settler) settlePlainly(ctx context.Context, todo []*job) (done bool, err error) {
	d, ok := s.queue.DB.Dialect.(schema.PlainSettler)
	if !ok || len(todo) == 1 {
		return false, nil
	}
	var byEvent [schema.EventCount][]*job
	for _, j := range todo {
		e := s.event(j)
		if s.stmts.Plain[e] == nil {
			return false, nil
		}
		byEvent[e] = append(byEvent[e], j)
	}
	var steps []driver.Step
	for e, jobs := range byEvent {
		if len(jobs) > 0 {
			steps = append(steps, s.plainStep(d, schema.Event(e), jobs))
		}
	}
	err = s.run.batch(ctx, func() []driver.Step { return steps })
	if d.MatchedFewer(err) {
		return false, nil
	}
	for _, j := range todo {
		j.touched = err == nil
	}
	return true, err
}

// plainStep returns the plain statement that applies an event to the rows of some jobs.
func (s *settler) plainStep(d schema.PlainSettler, e schema.Event, jobs []*job) driver.Step {
	st := s.stmts.Plain[e]
	ids := make([]any, len(jobs))
	rows := make([][]any, len(jobs)) // the arguments of each row alone
	for i, j := range jobs {
		vs := s.settlementValues(j, e, j.s.Verdict.Cause)
		vs.Limit = int64(len(jobs))
		ids[i] = j.row.id
		rows[i] = st.Args(&vs)
	}
	args := make([]any, len(st.Params))
	for at := range args {
		values := make([]any, len(rows))
		for i, row := range rows {
			values[i] = row[at]
		}
		args[at] = d.ByID(s.layout, ids, values)
	}
	args[slices.Index(st.Params, schema.ParamIDs)] = s.queue.DB.Dialect.List(ids)
	return driver.Step{SQL: st.SQL, Args: args, ByID: true}
}
