package admin

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/action"
	"github.com/settlemq/settle/internal/search"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file searches many queues and states in one walk of the primary key. Their own indexes would visit
// each page of the table once per queue.

// Search implements [action.Reader].
func (t TableJobs) Search(ctx context.Context, query sqlq.JobQuery, sections []action.Section) (page sqlq.JobPage, in []int, err error) {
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
	if err != nil {
		return page, nil, err
	}
	rows := s.byID(from)
	rows.Done = scan.onlyRowID()
	rows.group, scan.sections = s.indexSections(sections)
	scan.deadline = time.Now().Add(cmp.Or(query.Timeout, search.DefaultTimeout))
	matches, err := scan.take(ctx, rows, cmp.Or(query.Limit, listLimit))
	if err == nil {
		page.Jobs, in, err = s.loadMatches(ctx, scan.sections, matches, query.Preview)
	}
	if !rows.Done && len(rows.After) > 0 {
		page.Next = rows.After[0]
	}
	page.Stopped = scan.stopped
	page.Scanned = scan.scanned
	page.MissingIndex = scan.missingIndex()
	page.SimilarPaths = scan.hint.Paths()
	return page, in, s.failed("searching the jobs of all queues", err)
}

// sectionIndex has the index of each section. The key has a group's number in place of its name.
type sectionIndex map[action.Section]int

// indexSections numbers the groups, and returns an expression for the number of a row t. SQL compares the
// names, because a collation may allow other spellings.
func (s *survey) indexSections(sections []action.Section) (number string, index sectionIndex) {
	index = make(sectionIndex)
	numbers := make(map[string]string)
	var cases strings.Builder
	for i, section := range sections {
		if numbers[section.Group] == "" {
			numbers[section.Group] = strconv.Itoa(i)
			fmt.Fprintf(&cases, " WHEN %s THEN '%d'", s.inGroups(section.Group), i)
		}
		if s.q.unknown(section.State, section.Group) == "" {
			index[action.Section{Group: numbers[section.Group], State: section.State}] = i
		}
	}
	return "CASE" + cases.String() + " END", index
}

// find returns the section of a row that has a status if its group is a queue, and its state there. The state
// is empty if no section has the row.
func (x sectionIndex) find(group string, status sqlq.JobState) (section int, state sqlq.JobState) {
	if i, ok := x[action.Section{Group: group, State: status}]; ok {
		return i, status
	}
	if i, ok := x[action.Section{Group: group, State: sqlq.JobDead}]; ok && status != sqlq.JobCompleted {
		return i, sqlq.JobDead
	}
	return 0, ""
}

// loadMatches reads the jobs that have matched, and omits those that have left the sections since.
func (s *survey) loadMatches(ctx context.Context, sections sectionIndex, matches []tableMatch, preview int) (all []sqlq.Job, in []int, err error) {
	ids := make(map[bool][]any) // by whether they are dead letters
	for _, row := range matches {
		_, state := sections.find(row.group, row.status)
		ids[state == sqlq.JobDead] = append(ids[state == sqlq.JobDead], row.id)
	}
	live, err := s.byIDs(ctx, ids[false], preview)
	if err != nil {
		return nil, nil, err
	}
	dead, err := s.q.jobsIn(s.flat, sqlq.JobDead).byIDs(ctx, ids[true], preview)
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
