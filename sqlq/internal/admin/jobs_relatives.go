package admin

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file implements [action.Inspector]. It reads the tables of batches and children only once it has met a parent
// or a child, so an account needs no privilege on them to change other jobs.

// inspect calls scan for the id and the fields of those rows t among ids that meet a condition.
func (j *jobs) inspect(ctx context.Context, ids []string, fields, condition string, scan func(driver.Rows) error) error {
	text := fmt.Sprintf("SELECT %s, %s FROM %s WHERE %s", j.l.Out(schema.RoleID, "t"), fields, schema.TableByID(j.l), allOf(j.l.Among("t"), unindexed(condition)))
	for keys := range slices.Chunk(j.l.ParseIDs(ids), statesStep) {
		if err := j.run(ctx, driver.Step{ByID: true}, text, schema.Args{"among": j.q.db.Dialect.List(keys)}, scan); err != nil {
			return j.failed("reading jobs", err)
		}
	}
	return nil
}

// withColumns returns the table, or nil if it lacks one of the columns.
func (t TableJobs) withColumns(ctx context.Context, roles ...schema.Role) (*jobs, error) {
	m, err := t.Queue.messages(ctx, t.Queue.reader(), "")
	if err != nil || slices.ContainsFunc(roles, func(r schema.Role) bool { return !m.l.Has(r) }) {
		return nil, err
	}
	return &jobs{messages: m, l: m.l}, nil
}

// Waits implements [action.Inspector].
func (t TableJobs) Waits(ctx context.Context, ids []string) (map[string][]steplog.Entry, error) {
	j, err := t.withColumns(ctx, schema.RoleSteps, schema.RoleAttempt, schema.RoleSnoozes)
	if j == nil {
		return nil, err
	}
	l := j.l
	all := make(map[string][]steplog.Entry)
	fields := fmt.Sprintf("%s, %s, %s", l.Out(schema.RoleAttempt, "t"), l.Out(schema.RoleSnoozes, "t"), l.Out(schema.RoleSteps, "t"))
	isSnoozed := fmt.Sprintf("t.%s > 0 AND t.%s IS NOT NULL", l.Q(schema.RoleSnoozes), l.Q(schema.RoleSteps))
	return all, j.inspect(ctx, ids, fields, isSnoozed, func(rows driver.Rows) error {
		var id any
		var next steplog.Run
		var column string
		err := rows.Scan(&id, &next.Attempt, &next.Snoozes, &column)
		log, _ := steplog.Parse([]byte(column)) // the job's record reports unreadable steps
		if waits := log.Waiting(next); len(waits) > 0 {
			all[schema.IDText(id)] = waits
		}
		return err
	})
}

// Parents implements [action.Inspector].
func (t TableJobs) Parents(ctx context.Context, ids []string) (map[string]action.Parent, error) {
	j, err := t.withColumns(ctx, schema.RoleSteps, schema.RoleHeaders, schema.RoleBatch)
	if j == nil {
		return nil, err
	}
	var children []any
	err = j.inspect(ctx, ids, j.l.Out(schema.RoleHeaders, "t"), j.q.batchColumn(j.l)+" IS NOT NULL", func(rows driver.Rows) error {
		var id any
		var headers []byte
		err := rows.Scan(&id, &headers)
		if schema.HeaderValue(headers, workflow.ChildHeader) != nil {
			children = append(children, id)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	all := make(map[string]action.Parent)
	for part := range slices.Chunk(children, statesStep) {
		err := j.readParents(ctx, j.q.searcher(), part, func(child, parent any, isNeeded bool) {
			all[schema.IDText(child)] = action.Parent{ID: schema.IDText(parent), NeedsChild: isNeeded}
		})
		if err != nil {
			return nil, j.failed("reading the parents of child jobs", err)
		}
	}
	return all, nil
}

// Descendants implements [action.Inspector].
func (t TableJobs) Descendants(ctx context.Context, ids []string) (all, unfinished int, err error) {
	j, err := t.withColumns(ctx, schema.RoleSteps, schema.RoleBatch, schema.RoleFinalState)
	if j == nil {
		return 0, 0, err
	}
	l, d := j.l, j.q.db.Dialect
	var parents []any // whose children are yet to be read
	err = j.inspect(ctx, ids, "1", isParent(l)+" = 1", func(rows driver.Rows) error {
		parents = append(parents, nil)
		return rows.Scan(&parents[len(parents)-1], new(int))
	})
	seen := make(map[string]bool, len(ids))
	for _, id := range ids {
		seen[id] = true
	}
	children := fmt.Sprintf("SELECT %s, %s, CASE WHEN t.%s IS NULL THEN 1 ELSE 0 END FROM %s AS c JOIN %s AS t ON %s = c.batch_id WHERE %s",
		l.Out(schema.RoleID, "t"), isParent(l), l.Q(schema.RoleFinalState),
		schema.QuotedName(d, l.Place(), schema.ChildrenTable(l.Name)), l.Ref(), j.q.batchColumn(l), d.Among(l, "c.job_id"))
	for len(parents) > 0 && err == nil {
		some := parents[:min(len(parents), eraseStep)]
		parents = parents[len(some):]
		err = j.failed("counting child jobs", j.query(ctx, children, schema.Args{"among": d.List(some)}, func(rows driver.Rows) error {
			var id any
			var hasChildren, isUnfinished int
			if err := rows.Scan(&id, &hasChildren, &isUnfinished); err != nil || seen[schema.IDText(id)] {
				return err
			}
			seen[schema.IDText(id)] = true
			all++
			unfinished += isUnfinished
			if hasChildren == 1 {
				parents = append(parents, id)
			}
			return nil
		}))
	}
	return all, unfinished, err
}

// Endings implements [action.Inspector].
func (t TableJobs) Endings(ctx context.Context, ids []string) (cancelled, copied int, err error) {
	j, err := t.withColumns(ctx)
	if err != nil {
		return 0, 0, err
	}
	field := func(r schema.Role) string {
		if !j.l.Has(r) {
			return "NULL"
		}
		return j.l.Out(r, "t")
	}
	keys := make(map[string][]string) // of the records of copies, by group
	fields := fmt.Sprintf("%s, %s, %s", field(schema.RoleFinalState), field(schema.RoleGroup), field(schema.RoleCreatedAt))
	err = j.inspect(ctx, ids, fields, "", func(rows driver.Rows) error {
		var id any
		var final, group sql.NullString
		var created sql.NullInt64
		err := rows.Scan(&id, &final, &group, &created)
		if sqlq.FinalState(final.String) == sqlq.FinalCancelled {
			cancelled++
		}
		if key := recordKey(&sqlq.Job{ID: schema.IDText(id), Published: timeOf(created.Int64)}); j.canHold(key) {
			keys[group.String] = append(keys[group.String], key)
		}
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	for group, keys := range keys {
		for part := range slices.Chunk(keys, eraseStep) {
			records, err := j.copyRecords(ctx, group, part...)
			if err != nil {
				return 0, 0, err
			}
			for _, record := range records {
				if timeOf(record.until).After(time.Now()) {
					copied++
				}
			}
		}
	}
	return cancelled, copied, nil
}
