package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes the jobs that match a filter. Without a state, it finds them by walking the primary key,
// in which no job moves when it is retried, completed or dead-lettered.

// Deletion is one call that deletes jobs by a filter.
type Deletion struct {
	Filter sqlq.JobFilter
	// Tx is the caller's transaction, or nil.
	Tx driver.Execer
	// Table, if not nil, extends the call to all queues of the table. It is what is known of their groups.
	// The keys of its Owners include the dead-letter tables.
	Table *action.Groups
}

// DeleteJobs deletes the jobs that match a filter.
func (q *Queue) DeleteJobs(ctx context.Context, d Deletion) (sum sqlq.JobResult, err error) {
	f := d.Filter
	if (f == sqlq.JobFilter{DeadLetter: f.DeadLetter, AsOf: f.AsOf, Text: f.Text}) && strings.TrimSpace(f.Text) == "" {
		return sum, schema.ConfigError(q.name, "JobFilter", "it is empty, so it would delete every job", "set a field such as Key, Argument or State")
	}
	if f.State != "" || f.Failed {
		if err := q.checkState(sqlq.JobFilter{State: f.State, Failed: f.Failed, DeadLetter: "any"}); err != nil {
			return sum, err
		}
	}
	if q, err = q.forChange(ctx, d.Tx); err != nil {
		return sum, err
	}
	deadGroups, deadTables := q.deadLettersOf(d)
	run := func(q *Queue, c sqlq.JobChange, find func(*erasure) ([]any, error)) error {
		e, err := q.newErasure(ctx, c)
		if err != nil {
			return err
		}
		e.byFilter = true
		e.oneQueue = d.Table == nil && cmp.Or(deadGroups...) != q.table.GroupValue
		ids, err := find(e)
		if err != nil {
			return e.failed("selecting the jobs to delete", err)
		}
		e.result = sum
		e.result.Total += len(ids)
		err = e.eraseAll(ctx, ids)
		sum = e.result
		return err
	}
	walk := func(e *erasure) ([]any, error) {
		if d.Table != nil {
			e.groups = nil
		}
		e.byOrigin = d.Table == nil && e.l.Has(schema.RoleGroup)
		return e.walk(ctx, f, deadGroups)
	}
	var skipped error
	switch {
	case f.State == "":
		err = run(q, sqlq.JobChange{DeadLetter: cmp.Or(deadGroups...)}, walk)
	case d.Table != nil:
		var parts []action.Part
		parts, skipped, err = q.selectInTable(ctx, f, *d.Table)
		for i := 0; err == nil && i < len(parts); i++ {
			part := parts[i]
			err = run(q, sqlq.JobChange{IfState: f.State, DeadLetter: part.Group}, func(e *erasure) ([]any, error) {
				e.groups = []string{part.Group}
				return e.l.ParseIDs(part.IDs), nil
			})
		}
	case f.State != sqlq.JobDead || len(deadGroups) > 0:
		f.DeadLetter = cmp.Or(deadGroups...)
		err = run(q, sqlq.JobChange{IfState: f.State, DeadLetter: f.DeadLetter}, func(e *erasure) ([]any, error) {
			ids, err := q.SelectJobs(ctx, f)
			return e.l.ParseIDs(ids), err
		})
	case len(deadTables) == 0:
		err = q.checkState(f)
	}
	for _, table := range deadTables { // last, because jobs move there
		if err == nil && (f.State == "" || f.State == sqlq.JobDead) {
			err = run(q, sqlq.JobChange{IfState: sqlq.JobDead, DeadLetter: table}, func(e *erasure) ([]any, error) {
				e.IfState = f.State
				return walk(e)
			})
		}
	}
	return sum, cmp.Or(err, errors.Join(skipped, q.remains(sum)))
}

// deadLettersOf returns the dead-letter groups and tables that a deletion covers.
func (q *Queue) deadLettersOf(d Deletion) (groups, tables []string) {
	names := []string{d.Filter.DeadLetter}
	switch {
	case d.Table != nil:
		for name := range d.Table.Owners {
			names = append(names, name)
		}
	case names[0] == "" && q.table.Group != "":
		names[0] = q.table.GroupValue + action.DeadSuffix
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch _, isTable := schema.DeadTarget(&q.table, name); {
		case name == "":
		case isTable:
			tables = append(tables, name)
		default:
			groups = append(groups, name)
		}
	}
	return groups, tables
}

// selectInTable selects the jobs of all queues in one state. skipped names the groups whose rows may be in
// that state, although no stored fact says so.
func (q *Queue) selectInTable(ctx context.Context, f sqlq.JobFilter, groups action.Groups) (parts []action.Part, skipped, err error) {
	parts, skips, err := TableJobs{Queue: q}.Select(ctx, action.Filter{JobFilter: f, Groups: groups, Changes: true})
	for _, skip := range skips {
		skipped = errors.Join(skipped, fmt.Errorf("%s: group %q was skipped, because %s; call DeleteJobs on its queue, or leave State empty", q.name, skip.Group, skip.Reason))
	}
	return parts, skipped, err
}

// remains returns the error for matching jobs that were not deleted, or nil.
func (q *Queue) remains(r sqlq.JobResult) (err error) {
	if i := slices.IndexFunc(r.Errors, func(e sqlq.JobError) bool { return !e.Skipped }); i >= 0 {
		return fmt.Errorf("%s: %d of %d jobs could not be deleted; job %s: %w", q.name, r.Failed, r.Total, r.Errors[i].ID, r.Errors[i].Err)
	}
	if r.Skipped > 0 {
		return fmt.Errorf("%s: %d of %d jobs are running and were not deleted; cancel them or let them end, and repeat the call: %w", q.name, r.Skipped, r.Total, sqlq.ErrInFlight)
	}
	return nil
}

// walk returns the ids of the rows in any state that match a filter.
func (e *erasure) walk(ctx context.Context, f sqlq.JobFilter, deadGroups []string) (ids []any, err error) {
	e.deadGroups = deadGroups
	flat := *e.l
	flat.Group = ""
	takesRowID := !e.dead || f.State == sqlq.JobDead // a dead-letter table numbers its rows again
	f.State = ""
	scan, err := e.q.jobsIn(&flat, "").newSearch(f)
	if err != nil {
		return nil, err
	}
	rows := &stream{table: flat.Ref() + " AS t", where: "1 = 1", keys: []sortKey{{role: schema.RoleID, descending: true}}}
	rows.narrow, rows.args = e.inGroups()
	if e.l.Has(schema.RoleGroup) {
		rows.group = e.l.Out(schema.RoleGroup, "t")
	}
	scan.streams = []*stream{rows}
	var matches []tableMatch
	if f.ID != "" && (takesRowID || scan.onlyRowID() && e.l.Column(schema.RoleID).Kind != schema.KindInteger) {
		if matches, err = e.named(ctx, scan); err != nil {
			return nil, err
		}
	}
	more, err := scan.take(ctx, rows, math.MaxInt)
	if err != nil {
		return nil, err
	}
	matches = append(matches, more...)
	isInternal := make(map[string]bool)
	for _, row := range matches {
		if _, known := isInternal[row.group]; !known {
			if isInternal[row.group], err = e.internal(ctx, row.group); err != nil {
				return nil, err
			}
		}
		if !isInternal[row.group] {
			ids = append(ids, row.id)
		}
	}
	return ids, nil
}

// named returns the row whose id is the ID of a search, if it matches.
func (e *erasure) named(ctx context.Context, scan *jobSearch) (matches []tableMatch, err error) {
	ids, err := scan.byRowID(ctx)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	rows, err := e.read(ctx, e.q.searcher(), ids, false)
	for _, row := range rows {
		matches = append(matches, tableMatch{id: row.ID, group: row.group.String})
	}
	return matches, err
}
