package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file selects the jobs of a deletion, for Go code and for the command. A job passes through up to three
// places: the completion jobs that its batch stores, the job table, and a dead-letter table. They are searched
// in that order, so a job that moves is not missed. Without a state, a search walks the primary key, in which
// no job moves when it is retried, completed or dead-lettered.

// Deletion is one call that deletes jobs by a filter.
type Deletion struct {
	Filter sqlq.JobFilter
	// Tx is the caller's transaction, or nil.
	Tx driver.Execer
	// Table, if not nil, extends the call to all queues of the table. It is what is known of their groups.
	// The keys of its Owners include the dead-letter tables.
	Table *action.Groups
	// ErasureScope has what the command can say in addition.
	action.ErasureScope
}

// selection is the jobs of a Deletion.
type selection struct {
	Deletion
	q           *Queue
	deadGroups  []string
	deadTables  []string
	completions *completions // nil if the table has no batches
	parts       []*selectedRows
	skipped     []action.Skip
	outboxes    []func(context.Context) error // see [selection.selectRecords]

	// end is the highest row id before the latest walk of the job table. If after is set, a walk begins above it.
	end, after string
	// hasFollowers reports that the filter also covers jobs that are enqueued during the deletion.
	hasFollowers bool
}

// selectedRows is the rows that one search of a selection has found.
type selectedRows struct {
	*erasure
	find func(context.Context) ([]any, error)
	ids  []any
}

// DeleteJobs deletes the jobs that match a filter.
func (q *Queue) DeleteJobs(ctx context.Context, d Deletion) (sqlq.JobResult, error) {
	if d.Table != nil { // its errors name the table without a group
		q = NewQueue(q.db, q.table, schema.QueueName(q.db.Dialect, q.table.Name, ""), q.key, q.invalid, q.stale)
	}
	s, err := q.selectErased(ctx, d)
	if err != nil {
		return sqlq.JobResult{}, err
	}
	sum, err := s.erase(ctx, nil)
	if err == nil {
		sum, err = s.eraseFollowers(ctx, sum, followerRounds)
	}
	if err != nil {
		return sum, err
	}
	var skipped error
	for _, skip := range s.skipped {
		skipped = errors.Join(skipped, fmt.Errorf("%s: group %q was skipped, because %s; call DeleteJobs on its queue, or leave State empty", q.name, skip.Group, skip.Reason))
	}
	return sum, errors.Join(skipped, q.remains(sum), s.eraseRecords(ctx))
}

// selectErased finds the jobs of a deletion, and changes nothing.
func (q *Queue) selectErased(ctx context.Context, d Deletion) (s *selection, err error) {
	if len(d.States) == 0 {
		d.States = []action.ErasedState{{Find: d.Filter.State, Stay: d.Filter.State}}
	}
	d.Filter.State = d.States[0].Find
	if err := q.checkDeletion(d.Filter); err != nil {
		return nil, err
	}
	if q, err = q.forChange(ctx, d.Tx); err != nil {
		return nil, err
	}
	s = &selection{Deletion: d, q: q}
	s.findDeadLetterQueues()
	if err := s.selectRecords(ctx); err != nil {
		return nil, err
	}
	if err := s.selectCompletions(ctx); err != nil {
		return nil, err
	}
	for _, state := range s.States {
		// A table that cannot list one of several states has those jobs under another state.
		if err := s.selectState(ctx, state); err != nil && (len(s.States) == 1 || !errors.Is(err, errors.ErrUnsupported)) {
			return nil, err
		}
	}
	for _, table := range s.deadTables {
		if s.covers(sqlq.JobDead) {
			if err := s.selectInDeadTable(ctx, table); err != nil {
				return nil, err
			}
		}
	}
	ids := make([]string, s.completions.count()) // they have no row id
	for _, part := range s.parts {
		ids = append(ids, idTexts(part.ids)...)
	}
	return s, q.checkOneMeaning(cmp.Or(s.Filter.ID, s.Filter.RowID), ids)
}

// checkDeletion rejects a filter that may select other jobs than the caller means.
func (q *Queue) checkDeletion(f sqlq.JobFilter) error {
	if (f == sqlq.JobFilter{DeadLetter: f.DeadLetter, AsOf: f.AsOf, Text: f.Text}) && strings.TrimSpace(f.Text) == "" {
		return schema.ConfigError(q.name, "JobFilter", "it is empty, so it would delete every job", "set a field such as Key, Argument or State")
	}
	if f.State == "" && f.Failed {
		return q.checkStateName("State", f.State)
	}
	return q.checkVerbatim(f)
}

// checkVerbatim rejects the Argument of a change if its syntax alters the value.
func (q *Queue) checkVerbatim(f sqlq.JobFilter) error {
	if err := search.CheckVerbatim(f.Argument); err != nil {
		return schema.ConfigError(q.name, "Argument", err.Error(), "in Go, build it with sqlq.ArgumentEquals")
	}
	return nil
}

// checkOneMeaning rejects the ID of a change if it is the row id of one selected job, and also selects another.
func (q *Queue) checkOneMeaning(id string, selected []string) error {
	if search.IsAmbiguous(id, selected) {
		return schema.ConfigError(q.name, "ID", fmt.Sprintf("%q is the row id of one job, and also identifies another", id), "set RowID or MessageID instead, or narrow the filter")
	}
	return nil
}

func idTexts(ids []any) []string {
	texts := make([]string, len(ids))
	for i, id := range ids {
		texts[i] = schema.IDText(id)
	}
	return texts
}

// covers reports whether the selection has all jobs in a state.
func (s *selection) covers(state sqlq.JobState) bool {
	return slices.ContainsFunc(s.States, func(given action.ErasedState) bool { return given.Find == "" || given.Find.Includes(state) })
}

// findDeadLetterQueues sets the dead-letter groups and tables that the selection covers.
func (s *selection) findDeadLetterQueues() {
	t := &s.q.table
	names := append([]string{s.Filter.DeadLetter}, s.DeadLetters...)
	switch {
	case s.Table != nil:
		names = slices.AppendSeq(names, maps.Keys(s.Table.Owners))
	case t.Group != "" && (s.Filter.DeadLetter == "" || s.Filter.State == ""):
		names = append(names, t.GroupValue+action.DeadSuffix)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		switch _, isTable := schema.DeadTarget(t, name); {
		case name == "":
		case isTable:
			s.deadTables = append(s.deadTables, name)
		default:
			s.deadGroups = append(s.deadGroups, name)
		}
	}
}

// selectState selects the rows of the job table in a state, or in all states if that is empty.
func (s *selection) selectState(ctx context.Context, state action.ErasedState) error {
	q := s.q
	f := s.Filter
	f.State = state.Find
	if f.State == "" {
		return s.add(ctx, sqlq.JobChange{}, func(ctx context.Context, e *erasure) ([]any, error) { return s.walk(ctx, e, f) })
	}
	if err := q.checkState(sqlq.JobFilter{State: f.State, Failed: f.Failed, DeadLetter: "any"}); err != nil {
		return err
	}
	switch {
	case s.Table != nil && q.table.Group != "":
		return s.selectInTable(ctx, f, state.Stay)
	case f.State == sqlq.JobDead && len(s.deadGroups)+len(s.deadTables) == 0:
		return q.checkState(f)
	}
	groups := []string{""}
	if f.State == sqlq.JobDead {
		groups = s.deadGroups
	}
	for _, f.DeadLetter = range groups {
		err := s.add(ctx, sqlq.JobChange{IfState: state.Stay, DeadLetter: f.DeadLetter}, func(ctx context.Context, _ *erasure) ([]any, error) {
			return q.selectIDs(ctx, f)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// selectInTable selects the jobs of many queues in one state. It skips the groups whose rows may be in that
// state, although no stored fact says so.
func (s *selection) selectInTable(ctx context.Context, f sqlq.JobFilter, stay sqlq.JobState) error {
	parts, skipped, err := TableJobs{Queue: s.q}.Select(ctx, action.Filter{JobFilter: f, Groups: *s.Table, Queues: s.Queues, Changes: true})
	for _, skip := range skipped {
		s.skip(skip)
	}
	for i := 0; err == nil && i < len(parts); i++ {
		part := parts[i]
		err = s.add(ctx, sqlq.JobChange{IfState: stay, DeadLetter: part.Group}, func(_ context.Context, e *erasure) ([]any, error) {
			e.groups = []string{part.Group}
			return e.l.ParseIDs(part.IDs), nil
		})
	}
	return err
}

// selectInDeadTable selects the rows of a dead-letter table.
func (s *selection) selectInDeadTable(ctx context.Context, table string) error {
	f := s.Filter
	if f.State != "" {
		f.State = sqlq.JobDead
	}
	return s.add(ctx, sqlq.JobChange{IfState: sqlq.JobDead, DeadLetter: table}, func(ctx context.Context, e *erasure) ([]any, error) {
		e.IfState = f.State
		return s.walk(ctx, e, f)
	})
}

// add runs a search, and selects those of its rows that no earlier search has found.
func (s *selection) add(ctx context.Context, c sqlq.JobChange, find func(context.Context, *erasure) ([]any, error)) error {
	e, err := s.q.newErasure(ctx, c)
	if err != nil {
		return err
	}
	e.byFilter = true
	e.oneQueue = s.Table == nil && s.Filter.DeadLetter != s.q.table.GroupValue
	part := &selectedRows{erasure: e}
	part.find = func(ctx context.Context) ([]any, error) {
		ids, err := find(ctx, e)
		if err == nil {
			ids, err = s.narrow(ctx, e, ids)
		}
		return ids, e.failed("selecting the jobs to delete", err)
	}
	if part.ids, err = part.find(ctx); err != nil {
		return err
	}
	if len(s.States) > 1 && !part.dead { // a job may have moved between two of the states
		seen := make(map[string]bool)
		for _, earlier := range s.parts {
			for _, id := range earlier.ids {
				seen[schema.IDText(id)] = true
			}
		}
		part.ids = slices.DeleteFunc(part.ids, func(id any) bool { return seen[schema.IDText(id)] })
	}
	s.parts = append(s.parts, part)
	return nil
}

// skip records that the selection leaves out matching rows of a group.
func (s *selection) skip(skip action.Skip) {
	if !slices.ContainsFunc(s.skipped, func(known action.Skip) bool { return known.Group == skip.Group }) {
		s.skipped = append(s.skipped, skip)
	}
}

// erase deletes the selected jobs. progress may be nil.
func (s *selection) erase(ctx context.Context, progress func(sqlq.JobResult)) (sum sqlq.JobResult, err error) {
	// The completion jobs come first, because deleting the last member finishes a batch.
	if sum, err = s.completions.erase(ctx); err != nil {
		return sum, err
	}
	hasMoved := false
	for _, part := range s.parts {
		// A selected row that has left the job table may now be in a dead-letter table, under another id.
		if hasMoved && part.dead {
			if part.ids, err = part.find(ctx); err != nil {
				return sum, err
			}
		}
		total := sum.Total + len(part.ids)
		part.Progress = progress
		part.result = sum
		part.result.Total = total
		err = part.eraseAll(ctx, part.ids)
		if sum = part.result; err != nil {
			return sum, err
		}
		hasMoved = hasMoved || sum.Total < total && !part.dead
	}
	for _, part := range s.parts {
		part.result = sum
		err = part.concludeChildren(ctx)
		if sum = part.result; err != nil {
			break
		}
	}
	return sum, err
}

// remains returns the error for matching jobs that were not deleted, or nil.
func (q *Queue) remains(r sqlq.JobResult) (err error) {
	if i := slices.IndexFunc(r.Errors, func(e sqlq.JobError) bool { return !e.Skipped }); i >= 0 {
		err = fmt.Errorf("%s: %d of %d jobs could not be deleted; job %s: %w", q.name, r.Failed, r.Total, r.Errors[i].ID, r.Errors[i].Err)
		if r.Skipped > 0 && errors.As(err, new(neededError)) { // the parent may be among the running jobs
			err = fmt.Errorf("%w; %d further jobs are running: %w", err, r.Skipped, sqlq.ErrInFlight)
		}
		return err
	}
	if len(r.Errors) > 0 && errors.Is(r.Errors[0].Err, errFollower) {
		return fmt.Errorf("%s: matching jobs are still being enqueued, and %d were not deleted; stop what enqueues them or set JobFilter.AsOf, and repeat the call: %w", q.name, r.Skipped, sqlq.ErrInFlight)
	}
	if r.Skipped > 0 {
		return fmt.Errorf("%s: %d of %d jobs are running and were not deleted; cancel them or let them end, and repeat the call: %w", q.name, r.Skipped, r.Total, sqlq.ErrInFlight)
	}
	return nil
}

// walk returns the ids of the rows of e in any state that match a filter.
func (s *selection) walk(ctx context.Context, e *erasure, f sqlq.JobFilter) (ids []any, err error) {
	e.deadGroups = s.deadGroups
	switch {
	case s.Table != nil:
		e.groups = nil
	case !e.dead:
		e.groups = append([]string{s.q.table.GroupValue}, s.deadGroups...)
	}
	e.byOrigin = s.Table == nil && e.l.Has(schema.RoleGroup)
	flat := *e.l
	flat.Group = ""
	takesRowID := !e.dead || f.State == sqlq.JobDead // a dead-letter table numbers its rows again
	f.State = ""
	scan, err := e.q.jobsIn(&flat, "").newSearch(f)
	if err != nil {
		return nil, err
	}
	rows := &stream{table: flat.Ref() + " AS t", where: "1 = 1", keys: []sortKey{{role: schema.RoleID, descending: true}}}
	if s.after != "" {
		rows.keys[0].descending = false
		rows.After = []string{s.after}
	}
	if err := s.markEnd(ctx, e); err != nil {
		return nil, err
	}
	rows.narrow, rows.args = e.inGroups()
	if e.l.Has(schema.RoleGroup) {
		rows.group = e.l.Out(schema.RoleGroup, "t")
	}
	scan.streams = []*stream{rows}
	matches, err := e.named(ctx, scan)
	if err != nil {
		return nil, err
	}
	if !takesRowID && (!scan.hasOnlyRowIDs() || e.l.Column(schema.RoleID).Kind == schema.KindInteger) {
		// An operator copies the ID from a list, which shows the rows of both tables.
		if len(matches) > 0 && s.IsTyped {
			return nil, fmt.Errorf("nothing was changed: row %s of %s may be another job, because that table has its own IDs; select a state", f.ID, e.DeadLetter)
		}
		matches = nil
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
