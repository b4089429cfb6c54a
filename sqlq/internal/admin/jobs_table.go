package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/search"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists the jobs of all queues of a table. jobs_table_survey.go finds the groups that have the
// wanted state. The search of jobs_search.go then reads those groups as one stream.

const (
	// maxSorted is the most jobs of a state that a search finds by index and sorts for each of its steps.
	// More are found sooner by walking the primary key.
	maxSorted = 20_000
	// maxHeads is the most large groups whose first rows fill a page that has stopped early.
	maxHeads = 50
)

// TableJobs implements [tablejobs.Reader] for the table of a queue.
type TableJobs struct{ Queue *Queue }

// tableMatch is a row that matches the filter.
type tableMatch struct {
	id    any
	group string
	due   int64 // read only for dead letters
}

// Page implements [tablejobs.Reader].
func (t TableJobs) Page(ctx context.Context, f tablejobs.Filter, after string, limit, preview int) (page tablejobs.Page, err error) {
	s, scan, err := t.newSearch(ctx, f)
	if err != nil {
		return page, err
	}
	var from position
	if after != "" {
		from.After = []string{after}
	}
	if _, err := s.byID(from).values(s.flat); err != nil {
		return page, schema.ConfigError(s.q.name, "After", "it is not a position in this list", "start at the first page")
	}
	page, err = s.page(ctx, scan, from, limit, preview)
	return page, s.failed(fmt.Sprintf("listing the %s jobs of all queues", f.State), err)
}

// newSearch validates a filter, and returns a search without streams.
func (t TableJobs) newSearch(ctx context.Context, f tablejobs.Filter) (*survey, *jobSearch, error) {
	f.DeadLetter = "any" // every dead-letter group is listed
	if err := t.Queue.checkState(f.JobFilter); err != nil {
		return nil, nil, err
	}
	s, err := t.newSurvey(ctx, f)
	if err != nil {
		return nil, nil, err
	}
	scan, err := s.newSearch(f.JobFilter)
	return s, scan, err
}

func (s *survey) page(ctx context.Context, scan *jobSearch, from position, limit, preview int) (page tablejobs.Page, err error) {
	if page.AsOf, err = s.asOf(ctx); err != nil {
		return page, err
	}
	began := time.Now()
	if err := s.classify(ctx, maxSorted); err != nil {
		return page, err
	}
	if page.Counts, err = s.totals(ctx, time.Since(began)); err != nil {
		return page, err
	}
	state := s.filter.State
	page.Skipped = namesOf(slices.Concat(s.inScope(sqlq.JobReady, tablejobs.Skipped), s.inScope(state, tablejobs.Skipped)))
	slices.Sort(page.Skipped)
	page.Skipped = slices.Compact(page.Skipped)
	page.Spared = namesOf(s.inScope(state, tablejobs.Spared))

	isPlain := !scan.isFiltered() && s.filter.Purpose == tablejobs.Listing
	rows := s.listed(from, page.Counts[slices.Index(sqlq.JobStates(), state)], isPlain)
	scan.deadline = time.Now().Add(search.DefaultTimeout)
	if from.After == nil && isPlain {
		scan.rowLimit = maxDepth
	}
	matches, err := scan.take(ctx, rows, limit)
	if err != nil {
		return page, err
	}
	if !rows.Done && len(rows.After) > 0 {
		page.Next = rows.After[0]
	}
	page.Stopped = scan.stopped
	if page.Stopped && from.After == nil && !rows.sortInMemory {
		scan.deadline = time.Now().Add(totalsTime)
		more, err := scan.take(ctx, s.heads(rows.position), limit-len(matches))
		if err != nil {
			return page, err
		}
		matches = append(matches, more...)
	}
	page.Jobs, err = s.describe(ctx, matches, preview)
	return page, err
}

// byID returns a stream of all rows, the highest id first.
func (s *survey) byID(from position) *stream {
	return &stream{
		table: s.flat.Ref() + " AS t", where: "1 = 1", keys: []sortKey{{role: schema.RoleID, descending: true}},
		args: s.args, group: s.grouped.Out(schema.RoleGroup, "t"), position: position{After: slices.Clone(from.After)},
	}
}

// selected returns the condition that a row t is listed with the groups, of which there is at least one.
func (s *survey) selected(groups []tablejobs.Group) string {
	return allOf(s.inGroups(namesOf(groups)...), s.inState(s.filter.State), s.hasMark(s.filter.State, groups...))
}

// listed returns the stream of a page. total is the count of its state. isPlain reports that one step
// fills the page.
func (s *survey) listed(from position, total sqlq.JobCount, isPlain bool) *stream {
	if len(s.filter.IDs) > 0 {
		return s.among(from, s.filter.IDs)
	}
	rows := s.byID(from)
	groups := s.wanted()
	switch {
	case len(groups) == 0, total.N == 0 && !total.AtLeast:
		rows.Done = true
	case total.AtLeast, total.N > maxDepth, total.N > maxSorted && !isPlain:
		rows.narrow = s.selected(groups)
	case s.filter.State == sqlq.JobCompleted:
		rows = s.byIndex(from, s.completed(s.column(schema.RoleID)+" AS settle_id", namesOf(groups)...))
	default:
		rows.table = s.d.Walked(s.grouped)
		rows.where = s.selected(groups)
		rows.sortInMemory = true
	}
	return rows
}

// among returns the stream of the selected rows that have one of some ids.
func (s *survey) among(from position, texts []string) *stream {
	rows := s.byID(from)
	ids := s.flat.ParseIDs(texts)
	groups := s.wanted()
	if rows.Done = len(ids) == 0 || len(groups) == 0; !rows.Done {
		s.args["among"] = s.d.List(ids)
		rows.where = allOf(s.flat.Among("t"), unindexed(s.selected(groups)))
		rows.sortInMemory = true
	}
	return rows
}

// byIndex returns the stream of the selected rows among the values of settle_id in some queries.
func (s *survey) byIndex(from position, queries ...string) *stream {
	rows := s.byID(from)
	rows.table = fmt.Sprintf("(%s) AS h JOIN %s ON %s = h.settle_id", unionOf(queries), rows.table, s.column(schema.RoleID))
	rows.where = unindexed(s.selected(s.wanted()))
	rows.sortInMemory = true
	return rows
}

// heads returns the selected rows among the first of each group, after the position of a walk that has
// stopped. Running jobs are at the start of a backlog, which a walk from the highest id reaches last.
// The walk lists these rows again if it continues.
func (s *survey) heads(from position) *stream {
	id := s.column(schema.RoleID) + " AS settle_id"
	groups := namesOf(s.wanted())
	if s.filter.State != sqlq.JobCompleted {
		queries := s.firstRows(id, groups, sampledRows, s.dead)
		return s.byIndex(from, queries[max(len(queries)-maxHeads, 0):]...)
	}
	var queries []string
	for _, group := range groups[:min(len(groups), maxHeads)] {
		queries = append(queries, s.d.First(s.completed(id, group)+" ORDER BY "+s.column(schema.RoleProcessedAt)+" DESC", sampledRows))
	}
	return s.byIndex(from, queries...)
}

// take returns the next n matches of a stream, or fewer if it ends or a limit stops it.
func (s *jobSearch) take(ctx context.Context, rows *stream, n int) (all []tableMatch, err error) {
	s.streams = []*stream{rows}
	for len(all) < n {
		found, err := s.advance(ctx, rows, true)
		if err != nil || !found {
			return all, err
		}
		row := rows.rows[0]
		all = append(all, tableMatch{row.ID, row.group.String, row.Due})
		s.consume(rows)
	}
	_, err = s.advance(ctx, rows, false) // avoids an empty last page
	return all, err
}

// describe reads the jobs that have matched.
func (s *survey) describe(ctx context.Context, matches []tableMatch, preview int) (all []tablejobs.Job, err error) {
	var ids []any
	groups := make(map[string]string)
	for _, row := range matches {
		ids = append(ids, row.id)
		groups[schema.IDText(row.id)] = row.group
	}
	found, err := s.byIDs(ctx, ids, preview)
	for _, job := range found {
		if job.Status == s.filter.State { // it may have changed since
			job.Group = groups[job.ID]
			all = append(all, tablejobs.Job{Job: job, Queue: s.queueOf(job.Group)})
		}
	}
	return all, err
}
