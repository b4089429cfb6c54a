package admin

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"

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

// StatesIn is like StatesOf, in tx unless that is nil.
func (q *Queue) StatesIn(ctx context.Context, tx driver.Execer, ids []string, deadLetter string) (map[string]sqlq.Job, error) {
	q, err := q.within(ctx, tx)
	if err != nil {
		return nil, err
	}
	return q.StatesOf(ctx, ids, deadLetter)
}

// within returns a queue that reads in tx, or q if that is nil.
func (q *Queue) within(ctx context.Context, tx driver.Execer) (*Queue, error) {
	if tx == nil {
		return q, nil
	}
	return q.forChange(ctx, tx)
}

// MayBeDeadIn returns up to about limit row ids, which include those of the table's dead letters.
func (q *Queue) MayBeDeadIn(ctx context.Context, tx driver.Execer, deadLetter string, limit int) (ids []string, err error) {
	if q, err = q.within(ctx, tx); err != nil {
		return nil, err
	}
	tables := []string{""}
	if _, isTable := schema.DeadTarget(&q.table, deadLetter); isTable && deadLetter != "" {
		tables = append(tables, deadLetter)
	}
	for _, table := range tables {
		m, err := q.messages(ctx, q.reader(), table)
		if err != nil {
			return nil, err
		}
		if ids, err = (&jobs{messages: m, l: m.l}).mayBeDead(ctx, ids, limit); err != nil {
			return nil, m.failed("listing dead letters", err)
		}
	}
	return ids, nil
}

// mayBeDead appends ids until there are limit. With the job record, it skips each group that has neither
// the default name of a dead-letter queue nor a dead letter as its first row.
func (j *jobs) mayBeDead(ctx context.Context, ids []string, limit int) (_ []string, err error) {
	l := j.l
	groups := []string{""}
	switch {
	case l.Has(schema.RoleGroup):
		if groups, _, err = j.groups(ctx); err != nil {
			return nil, err
		}
	case !j.dead:
		return ids, nil
	}
	from := fmt.Sprintf("FROM %s AS t WHERE %s", l.Ref(), l.Mine("t"))
	for _, group := range groups {
		args := schema.Args{"group": group}
		first := sql.NullString{String: string(sqlq.FinalDead)}
		if l.Has(schema.RoleFinalState) && !j.dead && !strings.HasSuffix(group, ".dead") {
			first.String = ""
			text := j.q.db.Dialect.First(fmt.Sprintf("SELECT t.%s %s", l.Q(schema.RoleFinalState), from), 1)
			err = j.query(ctx, text, args, func(rows driver.Rows) error { return rows.Scan(&first) })
		}
		if err == nil && first.String == string(sqlq.FinalDead) && len(ids) < limit {
			text := j.q.db.Dialect.First(fmt.Sprintf("SELECT %s %s", l.Out(schema.RoleID, "t"), from), limit)
			err = j.query(ctx, text, args, func(rows driver.Rows) error {
				var id any
				err := rows.Scan(&id)
				ids = append(ids, schema.IDText(id))
				return err
			})
		}
		if err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// readStates adds the rows with the given ids to found.
func (q *Queue) readStates(ctx context.Context, ids []string, deadLetter string, found map[string]sqlq.Job) error {
	m, err := q.messages(ctx, q.reader(), deadLetter)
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
