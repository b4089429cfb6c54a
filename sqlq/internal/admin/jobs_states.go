package admin

import (
	"context"
	"database/sql"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the states of jobs by their row ids, in all groups of a table.

// statesStep is the most ids of one query.
const statesStep = 10_000

// StatesOf returns the rows with the given ids, from the queue's table or else from its dead-letter table.
func (q *Queue) StatesOf(ctx context.Context, ids []string, deadLetter string) (map[string]sqlq.Job, error) {
	found := make(map[string]sqlq.Job)
	if err := q.readStates(ctx, ids, "", found); err != nil {
		return nil, err
	}
	missing := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return found[id].ID != "" })
	if _, isTable := schema.DeadTarget(&q.table, deadLetter); deadLetter == "" || !isTable || len(missing) == 0 {
		return found, nil
	}
	if err := q.readStates(ctx, missing, deadLetter, found); err != nil {
		return nil, err
	}
	return found, nil
}

// readStates adds the rows with the given ids to found.
func (q *Queue) readStates(ctx context.Context, ids []string, deadLetter string, found map[string]sqlq.Job) error {
	m, err := q.messages(ctx, q.db.DB, deadLetter)
	if err != nil {
		return err
	}
	l := m.l
	j := &jobs{messages: m, l: l}
	group := "NULL"
	if l.Has(schema.RoleGroup) {
		group = l.Out(schema.RoleGroup, "t")
	}
	attempt := "1"
	if l.Has(schema.RoleAttempt) {
		attempt = l.Out(schema.RoleAttempt, "t")
	}
	final := "NULL"
	if l.Has(schema.RoleFinalState) {
		final = "t." + l.Q(schema.RoleFinalState)
	}
	cause := "NULL"
	if l.Has(schema.RoleCause) {
		cause = l.Out(schema.RoleCause, "t")
	}
	text := fmt.Sprintf("SELECT %s, %s, %s, %s, %s, %s FROM %s AS t WHERE %s",
		l.Out(schema.RoleID, "t"), group, stateExpression(l, false), attempt, final, cause, l.Ref(), l.Among("t"))
	scan := func(rows driver.Rows) error {
		var id any
		var group, final, cause sql.NullString
		var state sqlq.State
		var attempt sql.NullInt64
		if err := rows.Scan(&id, &group, &state, &attempt, &final, &cause); err != nil {
			return err
		}
		job := sqlq.Job{Status: j.status(state, attempt.Int64)}
		job.ID = schema.IDText(id)
		job.Group = group.String
		job.Attempts = int(max(0, attempt.Int64-1))
		job.Cause = schema.Unmarked(cause.String)
		job.Final = sqlq.FinalState(final.String)
		if job.Status != "" {
			found[job.ID] = job
		}
		return nil
	}
	for keys := range slices.Chunk(l.ParseIDs(ids), statesStep) {
		if err := j.run(ctx, driver.Step{ByID: true}, text, schema.Args{"among": q.db.Dialect.List(keys)}, scan); err != nil {
			return m.failed("reading the states of jobs", err)
		}
	}
	return nil
}
