package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file assigns the jobs of a deletion to queues, so that patterns can select them and a user can confirm
// them. A dead letter belongs to the queue that it records, or else to all that dead-letter into its group.

// PlanErasure implements [action.Eraser].
func (t TableJobs) PlanErasure(ctx context.Context, f sqlq.JobFilter, table *action.Groups, scope action.ErasureScope) (plan action.ErasurePlan, err error) {
	s, err := t.Queue.selectErased(ctx, Deletion{Filter: f, Table: table, ErasureScope: scope})
	if err != nil {
		return plan, err
	}
	for queue := range s.completions.queues {
		plan.Jobs = append(plan.Jobs, action.Failure{Queue: queue, State: sqlq.JobScheduled})
	}
	for _, part := range s.parts {
		rows, err := part.describe(ctx, part.ids)
		if err != nil {
			return plan, part.failed("reading the jobs to delete", err)
		}
		part.ids = nil
		for _, row := range rows {
			job := action.Failure{ID: schema.IDText(row.ID), Cause: schema.Unmarked(row.cause.String), State: part.stateOf(row), Queue: row.group.String}
			job.InDeadTable = part.dead
			if queues, _ := s.queuesOf(part.erasure, row); len(queues) == 1 {
				job.Queue = queues[0]
			}
			switch {
			case job.State == sqlq.JobRunning:
				plan.Running = append(plan.Running, job.ID)
			case part.spares(row) == nil:
				plan.Jobs = append(plan.Jobs, job)
				part.ids = append(part.ids, row.ID)
			}
		}
	}
	plan.Skipped = s.skipped
	plan.Apply = func(ctx context.Context, progress func(sqlq.JobResult)) (sqlq.JobResult, error) {
		sum, err := s.erase(ctx, progress)
		if err == nil && len(plan.Running) == 0 {
			sum, err = s.eraseFollowers(ctx, sum, 0)
		}
		if err != nil {
			return sum, err
		}
		return sum, s.eraseRecords(ctx)
	}
	return plan, nil
}

// coversTable reports whether the selection has every queue of the table.
func (s *selection) coversTable() bool {
	return s.Table != nil && (len(s.Queues) == 0 || slices.Contains(s.Queues, action.Wildcard))
}

// hasQueue reports whether the selection covers the jobs of a queue.
func (s *selection) hasQueue(name string) bool {
	if s.Table == nil {
		return name == cmp.Or(s.q.table.GroupValue, s.q.table.Name)
	}
	return action.Filter{Queues: s.Queues}.Selects(name)
}

// groups returns what is known about the groups of the table.
func (s *selection) groups() action.Groups { return *cmp.Or(s.Table, &s.Known) }

// queuesOf returns the queues that a row may belong to. isLetter reports that it is or was a dead letter.
func (s *selection) queuesOf(e *erasure, row *erasedRow) (queues []string, isLetter bool) {
	known := s.groups()
	group := cmp.Or(row.group.String, s.q.table.Name)
	isDeadGroup := !known.Consumed[group] && (slices.Contains(s.deadGroups, group) || strings.HasSuffix(group, action.DeadSuffix))
	if e.dead || !isDeadGroup && row.final.String != string(sqlq.FinalDead) {
		return []string{group}, e.dead
	}
	if origin := schema.HeaderValue(row.Headers, schema.OriginHeader); len(origin) > 0 {
		return []string{string(origin)}, true
	}
	if owners := known.Owners[group]; len(owners) > 0 {
		return owners, true
	}
	return []string{known.QueueOf(group)}, true
}

// narrow removes the rows of the queues that the selection does not cover. It skips a dead letter that may
// belong to such a queue.
func (s *selection) narrow(ctx context.Context, e *erasure, ids []any) (kept []any, err error) {
	isShared := slices.ContainsFunc(s.deadGroups, func(group string) bool { return len(s.groups().Owners[group]) > 1 })
	isExact := e.IfState != "" && e.IfState != sqlq.JobDead // the search has read only the selected queues
	if s.coversTable() || s.Table == nil && !isShared || isExact {
		return ids, nil
	}
	patterns := action.Filter{Queues: s.Queues}
	rows, err := e.describe(ctx, ids)
	for _, row := range rows {
		group := row.group.String
		queues, isLetter := s.queuesOf(e, row)
		selected := slices.DeleteFunc(slices.Clone(queues), func(queue string) bool {
			return !s.hasQueue(queue) && !(s.Table != nil && isLetter && patterns.SelectsDeadLettersOf(queue))
		})
		switch {
		case len(selected) == len(queues), patterns.Names(group):
			kept = append(kept, row.ID)
		case s.Table == nil && (len(queues) == 1 || s.hasQueue(group)): // [erasure.spares] decides
			kept = append(kept, row.ID)
		case len(selected) > 0 || s.Table == nil:
			s.skip(action.Skip{Group: group, Reason: action.SharedBy(queues)})
		}
	}
	return kept, err
}

// describe reads the rows that still exist, with their final state and last error.
func (e *erasure) describe(ctx context.Context, ids []any) (all []*erasedRow, err error) {
	l := e.l
	var row erasedRow
	fields := []string{l.Out(schema.RoleID, "t"), stateExpression(l, false)}
	dest := []any{&row.ID, &row.state}
	add := func(r schema.Role, into any) {
		if l.Has(r) {
			fields = append(fields, l.Out(r, "t"))
			dest = append(dest, into)
		}
	}
	add(schema.RoleAttempt, &row.Attempt)
	add(schema.RoleHeaders, &row.Headers)
	add(schema.RoleGroup, &row.group)
	add(schema.RoleFinalState, &row.final)
	add(schema.RoleCause, &row.cause)
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", strings.Join(fields, ", "), l.Ref(), l.Among("t"))
	for step := range slices.Chunk(ids, eraseStep) {
		err := e.run(ctx, driver.Step{ByID: true}, text, schema.Args{"among": e.q.db.Dialect.List(step)}, func(rows driver.Rows) error {
			row = erasedRow{}
			err := rows.Scan(dest...)
			all = append(all, new(row))
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}
