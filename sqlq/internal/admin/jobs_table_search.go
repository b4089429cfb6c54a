package admin

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file searches many queues and states in one walk of the primary key. Their own indexes would visit
// each page of the table once per queue.

// Search implements [action.Reader].
func (t TableJobs) Search(ctx context.Context, query sqlq.JobQuery, sections []action.Section, isPart bool) (page sqlq.JobPage, in []int, err error) {
	if query.State != "" {
		if err := t.Queue.checkState(query.JobFilter); err != nil {
			return page, nil, err
		}
	}
	s, err := t.newSurvey(ctx, action.Filter{JobFilter: query.JobFilter})
	if err != nil {
		return page, nil, err
	}
	scan, err := s.newSearch(query.JobFilter)
	if err != nil {
		return page, nil, err
	}
	from, err := s.parsePosition(query.After)
	if err != nil || scan.onlyRowID() {
		return page, nil, err
	}
	scan.sections = s.indexSections(sections)
	scan.afterRead = scan.sections.resolve
	scan.deadline = time.Now().Add(cmp.Or(query.Timeout, search.DefaultTimeout))
	matches, next, err := s.walk(ctx, scan, from, cmp.Or(query.Limit, listLimit), isPart)
	if err == nil {
		page.Jobs, in, err = s.loadMatches(ctx, scan.sections, matches, extentOf(query))
	}
	page.Next = next
	page.Stopped = scan.stopped
	page.Scanned = scan.scanned
	page.MissingIndex = scan.missingIndex()
	page.SimilarPaths = scan.hint.Paths()
	return page, in, s.failed("searching the jobs of several queues", err)
}

// Vacant implements [action.Reader].
func (t TableJobs) Vacant(ctx context.Context, sections []action.Section) (map[action.Section]bool, error) {
	s, err := t.newSurvey(ctx, action.Filter{})
	if err != nil {
		return nil, err
	}
	const what = "listing the groups of the table"
	if err := s.findGroups(ctx); err != nil {
		return nil, s.failed(what, err)
	}
	small := slices.DeleteFunc(slices.Clone(s.names), func(group string) bool { return s.partial[group] })
	if err := s.readClasses(ctx, small, everyRow); err != nil {
		return nil, s.failed(what, err)
	}
	named := s.indexSections(sections).named
	for _, group := range s.names {
		if !named[group].Valid && !IsInternalName(group) && (s.partial[group] || len(s.classes[group]) > 0) {
			return nil, nil // a collation may equate this group with that of a section
		}
	}
	vacant := make(map[action.Section]bool)
	for _, section := range sections {
		// A job may change its state before the search. So only the delayed states are ruled out in a group that has
		// unfinished rows, and only if all of those are ready.
		isDelayed := (section.State == sqlq.JobScheduled || section.State == sqlq.JobRetrying) && s.flat.Has(schema.RoleRetryAfter)
		mayMatch := func(c rowClass) bool { return !isDelayed || sqlq.State(c.state) != sqlq.StateReady }
		_, isTable := schema.DeadTarget(&s.q.table, section.Group)
		if section.State != sqlq.JobCompleted && !isTable && !s.partial[section.Group] {
			vacant[section] = !slices.ContainsFunc(s.classes[section.Group], mayMatch)
		}
	}
	return vacant, nil
}

// walk returns up to limit matches that follow a position, and the next position if there may be more.
func (s *survey) walk(ctx context.Context, scan *jobSearch, from position, limit int, isPart bool) (all []tableMatch, next string, err error) {
	if err := scan.planExact(ctx); err != nil {
		return nil, "", err
	}
	streams := []*stream{s.byID(from)}
	if isPart && !scan.exact.isListed {
		if streams, err = s.streamsOfPart(ctx, from, scan.sections.groups); err != nil {
			return nil, "", err
		}
	}
	for _, rows := range streams {
		more, err := scan.take(ctx, rows, limit-len(all))
		all = append(all, more...)
		if err != nil || !rows.Done {
			return all, cmp.Or(rows.After...), err
		}
	}
	return all, "", nil
}

// streamsOfPart returns consecutive streams with the rows of some groups that follow a position. The indexes
// find the rows if they are few, so that a search of small queues does not read a large table.
func (s *survey) streamsOfPart(ctx context.Context, from position, groups []string) (streams []*stream, err error) {
	rowsOf := func(fields string) (queries []string) {
		if s.filter.State != sqlq.JobCompleted {
			queries = append(queries, s.unfinished(fields, groups...))
		}
		if s.flat.Has(schema.RoleProcessedAt) {
			queries = append(queries, s.completed(fields, groups...))
		}
		return queries
	}
	counted := rowsOf("1 AS settle_n")
	for i, rows := range counted {
		counted[i] = s.d.First(rows, s.maxSorted())
	}
	var n int
	if err := s.query(ctx, "SELECT COUNT(*) FROM ("+unionOf(counted)+") AS c", s.args, func(rows driver.Rows) error { return rows.Scan(&n) }); err != nil {
		return nil, err
	}
	rows := s.byID(from)
	if n >= s.maxSorted() {
		rows.narrow = s.inGroups(groups...)
		if s.filter.State == sqlq.JobCompleted {
			rows.narrow = s.isCompleted(groups...)
		}
		return []*stream{rows}, nil
	}
	after, _ := rows.values(s.flat) // the position is valid
	where, _, args := rows.clauses(s.flat, rows.spanAfter(after, 0))
	id := s.column(schema.RoleID)
	text := fmt.Sprintf("SELECT %s FROM (%s) AS t WHERE %s ORDER BY %s DESC", s.flat.Out(schema.RoleID, "t"), unionOf(rowsOf(id)), unindexed(where), id)
	var ids []string
	err = s.query(ctx, text, args, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id)
		ids = append(ids, schema.IDText(id))
		return err
	})
	for part := range slices.Chunk(ids, maxTextStep) {
		rows := s.byID(from)
		rows.args = schema.Args{"among": s.d.List(s.flat.ParseIDs(part))}
		rows.where = s.flat.Among("t")
		rows.sortInMemory = true
		rows.step = len(part) // one read suffices
		streams = append(streams, rows)
		from.After = part[len(part)-1:]
	}
	return streams, err
}

// sectionIndex finds the section of a row.
type sectionIndex struct {
	survey *survey
	groups []string
	at     map[action.Section]int
	named  map[string]sql.NullString // for each spelling that was read, one of groups or NULL
}

func (s *survey) indexSections(sections []action.Section) *sectionIndex {
	x := &sectionIndex{survey: s, at: make(map[action.Section]int), named: make(map[string]sql.NullString)}
	for i, section := range sections {
		if !x.named[section.Group].Valid {
			x.named[section.Group] = sql.NullString{String: section.Group, Valid: true}
			x.groups = append(x.groups, section.Group)
		}
		if s.q.unknown(section.State, section.Group) == "" {
			x.at[section] = i
		}
	}
	return x
}

// resolve lets SQL compare the unknown groups of some rows, because a collation may allow other spellings.
func (x *sectionIndex) resolve(ctx context.Context, read []*candidate) error {
	var ids []any
	for _, c := range read {
		if _, isKnown := x.named[c.group.String]; !isKnown {
			ids = append(ids, c.ID)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	s := x.survey
	var cases strings.Builder
	for i, group := range x.groups {
		fmt.Fprintf(&cases, " WHEN %s THEN %d", s.inGroups(group), i)
	}
	s.args["among"] = s.d.List(ids)
	text := fmt.Sprintf("SELECT %s, CASE%s END FROM %s AS t WHERE %s", s.grouped.Out(schema.RoleGroup, "t"), &cases, s.flat.Ref(), s.flat.Among("t"))
	return s.run(ctx, driver.Step{ByID: true}, text, s.args, func(rows driver.Rows) error {
		var spelling sql.NullString
		var i sql.NullInt64
		err := rows.Scan(&spelling, &i)
		x.named[spelling.String] = sql.NullString{String: x.groups[i.Int64], Valid: i.Valid}
		return err
	})
}

// find returns the section of a row that has a status if its group is a queue, and its state there. The state
// is empty if no section has the row.
func (x *sectionIndex) find(spelling string, status sqlq.JobState) (section int, state sqlq.JobState) {
	named := x.named[spelling]
	if !named.Valid {
		return 0, ""
	}
	group := named.String
	if i, ok := x.at[action.Section{Group: group, State: status}]; ok {
		return i, status
	}
	if i, ok := x.at[action.Section{Group: group, State: sqlq.JobDead}]; ok && status != sqlq.JobCompleted {
		return i, sqlq.JobDead
	}
	return 0, ""
}

// loadMatches reads the jobs that have matched, and omits those that have left the sections since.
func (s *survey) loadMatches(ctx context.Context, sections *sectionIndex, matches []tableMatch, read extent) (all []sqlq.Job, in []int, err error) {
	ids := make(map[bool][]any) // by whether they are dead letters
	for _, row := range matches {
		_, state := sections.find(row.group, row.status)
		ids[state == sqlq.JobDead] = append(ids[state == sqlq.JobDead], row.id)
	}
	live, err := s.byIDs(ctx, ids[false], read)
	if err != nil {
		return nil, nil, err
	}
	dead, err := s.q.jobsIn(s.flat, sqlq.JobDead).byIDs(ctx, ids[true], read)
	loaded := make(map[string]sqlq.Job)
	for _, job := range append(live, dead...) {
		loaded[job.ID] = job
	}
	for _, row := range matches {
		job, exists := loaded[schema.IDText(row.id)]
		if section, state := sections.find(row.group, job.Status); exists && state == job.Status {
			all = append(all, job)
			in = append(in, section)
		}
	}
	return all, in, err
}
