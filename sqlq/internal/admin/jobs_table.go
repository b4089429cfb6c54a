package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists the jobs of all queues of a table. jobs_table_survey.go finds the groups that have the
// wanted state. The search of jobs_search.go then reads those groups as one stream.

// maxHeads is the most large groups whose first rows fill a page that has stopped early.
const maxHeads = 50

// TableJobs implements [action.Reader] for the table of a queue.
type TableJobs struct {
	Queue *Queue
	// MaxRows is the most rows that a list walks, or counts in one group. The default is maxDepth.
	MaxRows int
}

// maxSorted is the most jobs of a state that a search finds by index and sorts for each of its steps.
// More are found sooner by walking the primary key.
func (s *survey) maxSorted() int { return s.maxRows / 5 }

// tableMatch is a row that matches the filter.
type tableMatch struct {
	id     any
	group  string
	due    int64 // read only for dead letters
	status sqlq.JobState
}

// Page implements [action.Reader].
func (t TableJobs) Page(ctx context.Context, f action.Filter, after string, limit, preview int) (page action.Page, err error) {
	s, scan, err := t.newSearch(ctx, f)
	if err != nil {
		return page, err
	}
	from, err := s.parsePosition(after)
	if err != nil {
		return page, err
	}
	page, err = s.page(ctx, scan, from, limit, preview)
	return page, s.failed(fmt.Sprintf("listing the %s jobs of all queues", f.State), err)
}

// parsePosition parses the Next value of a page, which is a row id, or the empty text.
func (s *survey) parsePosition(after string) (from position, err error) {
	if after != "" {
		from.After = []string{after}
	}
	if _, err := s.byID(from).values(s.flat); err != nil {
		return from, schema.ConfigError(s.q.name, hook.SettingAfter, "it is not a position in this list", "start at the first page")
	}
	return from, nil
}

// newSearch validates a filter, and returns a search without streams.
func (t TableJobs) newSearch(ctx context.Context, f action.Filter) (*survey, *jobSearch, error) {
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

func (s *survey) page(ctx context.Context, scan *jobSearch, from position, limit, preview int) (page action.Page, err error) {
	if page.AsOf, err = s.asOf(ctx); err != nil {
		return page, err
	}
	began := time.Now()
	err = s.readGroups(ctx, s.maxSorted())
	if err == nil && s.filter.Changes {
		err = s.readRest(ctx)
	}
	if err != nil {
		return page, err
	}
	if page.Counts, err = s.totals(ctx, time.Since(began)); err != nil {
		return page, err
	}
	state := s.filter.State
	page.Skipped = s.skipped()
	page.Unknown = slices.DeleteFunc(namesOf(s.wanted()), func(name string) bool {
		return s.filter.Group(name, s.found(name)).Kind != action.KindUnknown
	})

	isPlain := !scan.isFiltered() && !s.filter.Changes
	rows := s.listed(from, totalOf(page.Counts, state), isPlain)
	scan.deadline = time.Now().Add(search.DefaultTimeout)
	if from.After == nil && isPlain {
		scan.rowLimit = s.maxRows
	}
	matches, err := scan.take(ctx, rows, limit)
	if err != nil {
		return page, err
	}
	if !rows.Done && len(rows.After) > 0 {
		page.Next = rows.After[0]
	}
	page.Stopped = scan.stopped
	page.Scanned = scan.scanned
	page.MissingIndex = scan.missingIndex()
	if page.Stopped && from.After == nil && !rows.sortInMemory {
		if matches, err = s.fill(ctx, scan, rows.position, matches, limit); err != nil {
			return page, err
		}
	}
	if len(matches) == 0 {
		page.SimilarPaths = scan.hint.Paths()
	}
	page.Jobs, err = s.describe(ctx, matches, preview)
	return page, err
}

// everyRowOfTable is the condition of a stream that walks the primary key.
const everyRowOfTable = "1 = 1"

// byID returns a stream of all rows, the highest id first.
func (s *survey) byID(from position) *stream {
	return &stream{
		table: s.flat.Ref() + " AS t", where: everyRowOfTable, keys: []sortKey{{role: schema.RoleID, descending: true}},
		args: s.args, group: s.grouped.Out(schema.RoleGroup, "t"), position: position{After: slices.Clone(from.After)},
	}
}

// selected returns the condition that a row t is listed with the groups, of which there is at least one.
func (s *survey) selected(groups []action.Group) string {
	return allOf(s.inGroups(namesOf(groups)...), s.hasState(groups))
}

// hasState is like selected for a row t that is known to be in one of the groups.
func (s *survey) hasState(groups []action.Group) string {
	return allOf(s.inState(s.filter.State), s.inSets(groups...))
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
	case total.AtLeast, total.N > s.maxRows, total.N > s.maxSorted() && !isPlain:
		rows.narrow = s.selected(groups)
	case s.filter.State == sqlq.JobCompleted:
		rows.where = s.isCompleted(namesOf(groups)...)
		rows.sortInMemory = true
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

// heads returns the ids of the selected rows among the first of each group, the highest first. Running
// jobs are at the start of a backlog, which a walk from the highest id reaches last.
func (s *survey) heads(ctx context.Context, limit int) (ids []string, err error) {
	wanted := s.wanted()
	groups := namesOf(wanted)
	fields := fmt.Sprintf("%s, CASE WHEN %s THEN 1 ELSE 0 END AS settle_selected", s.column(schema.RoleID), s.hasState(wanted))
	var queries []string
	if s.filter.State == sqlq.JobCompleted {
		for _, group := range groups {
			queries = append(queries, s.d.First(s.completed(fields, group)+" ORDER BY "+s.column(schema.RoleProcessedAt)+" DESC", smallGroup))
		}
	} else {
		queries = s.firstRows(fields, groups, smallGroup, s.dead)
	}
	queries = queries[max(len(queries)-maxHeads, 0):] // the last one has the small groups
	text := fmt.Sprintf("SELECT %s FROM (%s) AS t WHERE t.settle_selected = 1 ORDER BY %s DESC", s.flat.Out(schema.RoleID, "t"), unionOf(queries), s.column(schema.RoleID))
	err = s.query(ctx, s.d.First(text, limit), s.args, func(rows driver.Rows) error {
		var id any
		err := rows.Scan(&id)
		ids = append(ids, schema.IDText(id))
		return err
	})
	return ids, err
}

// fill completes a page whose walk has stopped at a position. The walk lists the added rows again if it continues.
func (s *survey) fill(ctx context.Context, scan *jobSearch, from position, matches []tableMatch, limit int) ([]tableMatch, error) {
	candidates := limit
	if scan.isFiltered() {
		candidates = max(limit, smallGroup)
	}
	ids, err := s.heads(ctx, candidates)
	if err != nil {
		return nil, err
	}
	scan.deadline = time.Now().Add(headsTime)
	more, err := scan.take(ctx, s.among(from, ids), limit-len(matches))
	return append(matches, more...), err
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
		all = append(all, tableMatch{row.ID, row.group.String, row.Due, s.status(sqlq.State(row.state), row.Attempt)})
		s.consume(rows)
	}
	_, err = s.advance(ctx, rows, false) // avoids an empty last page
	return all, err
}

// describe reads the jobs that have matched.
func (s *survey) describe(ctx context.Context, matches []tableMatch, preview int) (all []action.Job, err error) {
	var ids []any
	groups := make(map[string]string)
	for _, row := range matches {
		ids = append(ids, row.id)
		groups[schema.IDText(row.id)] = row.group
	}
	found, err := s.byIDs(ctx, ids, extent{preview: preview})
	for _, job := range found {
		if s.filter.State.Includes(job.Status) { // it may have changed since
			job.Group = groups[job.ID]
			all = append(all, action.Job{Job: job, Queue: s.queueOf(job.Group)})
		}
	}
	return all, err
}
