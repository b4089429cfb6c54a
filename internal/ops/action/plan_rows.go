package action

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// This file finds the rows of a Queue or Table.

const (
	// firstPageTime leaves a portable plan time to select the rest.
	firstPageTime = 5 * time.Second
	// maxTallied is how many rows a review reads the causes of.
	maxTallied = 100_000
)

// finder collects the rows of a plan. A job that moves between two scans is selected once.
type finder struct {
	*Plan
	seen  map[string]bool
	known map[string]sqlq.Job // the rows that have been read
	index map[partKey]int     // into parts
}

type partKey struct {
	group string
	stay  sqlq.JobState
}

func (p *Plan) findRows(ctx context.Context) error {
	s := p.selection
	if s.Within != nil && len(s.IDs) == 0 && s.AsOf == "" {
		return ErrUnbounded
	}
	f := &finder{Plan: p, seen: make(map[string]bool), known: make(map[string]sqlq.Job), index: make(map[partKey]int)}
	find := f.search
	if s.Queue != nil && len(s.IDs) > 0 {
		find = f.lookUp
	}
	if err := find(ctx, s.scans(p.change.Kind)); err != nil {
		return err
	}
	if k := p.change.Kind; k == RunAgain || k == Erase && p.isBounded() {
		if err := p.leaveDescendants(ctx); err != nil {
			return err
		}
	}
	if err := f.readCauses(ctx); err != nil {
		return err
	}
	if err := p.keepWithin(); err != nil {
		return err
	}
	for i, part := range p.parts {
		if p.More { // the form must name each row
			part.IDs = part.IDs[:min(len(part.IDs), maxIDs-p.Count)]
			p.parts[i] = part
		}
		p.Count += len(part.IDs)
		if s.Table != nil {
			p.Queues = addShare(p.Queues, s.Table.NameOf(part.Queue, part.Group), len(part.IDs))
		}
	}
	slices.SortStableFunc(p.Skipped, func(a, b Skip) int { return cmp.Compare(a.Group, b.Group) })
	p.Skipped = slices.CompactFunc(p.Skipped, func(a, b Skip) bool { return a.Group == b.Group }) // each scan reports them
	if s.Table != nil {
		for _, id := range unseen(f.seen, s.IDs) {
			p.LeftOut = append(p.LeftOut, Refusal{ID: id, Skipped: true, Err: ErrMoved})
		}
	}
	if p.isPortable() {
		p.bind()
	}
	return nil
}

// add selects rows of one group.
func (f *finder) add(found Part, stay sqlq.JobState) {
	if found.IDs = unseen(f.seen, found.IDs); len(found.IDs) == 0 {
		return
	}
	if f.change.Kind == Erase && stay == sqlq.JobRunning {
		for _, id := range found.IDs {
			f.LeftOut = append(f.LeftOut, Refusal{ID: id, Skipped: true, Err: stateError(stay)})
		}
		return
	}
	key := partKey{found.Group, stay}
	i, ok := f.index[key]
	if !ok {
		f.index[key] = len(f.parts)
		f.parts = append(f.parts, part{found, stay})
		return
	}
	f.parts[i].IDs = append(f.parts[i].IDs, found.IDs...)
	f.parts[i].Latest = later(f.parts[i].Latest, found.Latest)
}

// addJob selects a row that has been read.
func (f *finder) addJob(job Job, stay sqlq.JobState) {
	found := Part{IDs: []string{job.ID}}
	if f.selection.Table != nil {
		found.Queue = job.Queue
		found.Group = job.Group
	}
	if f.selection.isDead() {
		found.Latest = job.Due
	}
	if f.review != nil && len(f.Jobs) < f.review.Sample && !f.seen[job.ID] {
		f.Jobs = append(f.Jobs, job)
	}
	f.add(found, stay)
	job.Message.Body = nil
	f.known[job.ID] = job.Job
}

// lookUp selects the jobs of a Queue by their IDs.
func (f *finder) lookUp(ctx context.Context, scans []scan) error {
	s := f.selection
	if s.Within != nil && len(scans) == 1 { // the change checks their state
		f.add(Part{IDs: s.IDs}, scans[0].stay)
		return nil
	}
	for _, id := range s.IDs {
		job, err := s.Queue.Job(ctx, id, s.DeadLetter)
		i := slices.IndexFunc(scans, func(c scan) bool { return c.state.Includes(job.Status) })
		switch {
		case errors.Is(err, sqlq.ErrNotFound):
		case err != nil:
			return err
		case i < 0:
			err = stateError(job.Status)
		default:
			f.addJob(Job{Job: job}, scans[i].stay)
			continue
		}
		f.LeftOut = append(f.LeftOut, Refusal{ID: id, Skipped: true, Err: err})
	}
	return nil
}

// search selects the rows that match the filters.
func (f *finder) search(ctx context.Context, scans []scan) error {
	for _, c := range scans {
		filter := f.selection.JobFilter
		filter.State = c.state
		if err := f.searchIn(ctx, filter, c.stay); err != nil && (len(scans) == 1 || !errors.Is(err, errors.ErrUnsupported)) {
			return err
		}
	}
	return nil
}

// searchIn selects the rows of one state. A portable plan reads a page first, which it can offer if
// selecting the rest takes too long.
func (f *finder) searchIn(ctx context.Context, filter sqlq.JobFilter, stay sqlq.JobState) error {
	s := f.selection
	if f.More {
		return nil
	}
	if f.isPortable() {
		filter.AsOf = f.Bounds.AsOf
		page, err := s.firstPage(ctx, filter, f.review.Preview)
		if err != nil {
			return err
		}
		f.Skipped = append(f.Skipped, page.Skipped...)
		for _, job := range page.Jobs {
			f.addJob(job, stay)
		}
		if f.Bounds.AsOf == "" {
			f.Bounds.AsOf = page.AsOf
		}
		filter.AsOf = f.Bounds.AsOf
		if f.More = page.Next != "" && page.AsOf == ""; f.More || page.Next == "" {
			return nil
		}
	}
	parts, skipped, err := s.selectAll(ctx, filter)
	f.Skipped = append(f.Skipped, skipped...)
	if err != nil && f.isPortable() && errors.Is(ctx.Err(), context.DeadlineExceeded) {
		f.More = true
		return nil
	}
	for _, found := range parts {
		f.add(found, stay)
	}
	return err
}

// firstPage returns up to maxIDs of the rows that match a filter.
func (s Selection) firstPage(ctx context.Context, f sqlq.JobFilter, preview int) (Page, error) {
	preview = max(preview, 1)
	if s.Table != nil {
		return s.Table.reader().Page(ctx, s.tableFilter(f), "", maxIDs, preview)
	}
	found, err := s.Queue.Jobs(ctx, sqlq.JobQuery{JobFilter: f, Limit: maxIDs, Preview: preview, Timeout: firstPageTime})
	page := Page{Next: found.Next, AsOf: found.AsOf}
	for _, job := range found.Jobs {
		page.Jobs = append(page.Jobs, Job{Job: job})
	}
	return page, err
}

// selectAll returns the IDs of all rows that match a filter.
func (s Selection) selectAll(ctx context.Context, f sqlq.JobFilter) ([]Part, []Skip, error) {
	queue := s.Queue
	if t := s.Table; t != nil {
		queue = t.Jobs
		switch {
		case t.reader() != nil:
			return t.reader().Select(ctx, s.tableFilter(f))
		case s.isDead(), !t.filter().Selects(queue.Table().Name):
			return nil, nil, nil
		}
	}
	ids, err := queue.SelectJobs(ctx, f)
	return []Part{{Queue: queue.Table().Name, IDs: ids}}, nil, err
}

// stateReader is a queue of package sqlq. It reads the rows of any group of its table.
type stateReader interface {
	StatesOf(ctx context.Context, ids []string, deadLetter string) (map[string]sqlq.Job, error)
}

// readCauses applies Selection.Cause, for which the query has no filter, and tallies the causes for a review.
func (f *finder) readCauses(ctx context.Context) error {
	s := f.selection
	if s.Cause == "" && f.review == nil {
		return nil
	}
	table, canRead := s.Queue.(stateReader)
	if s.Table != nil {
		table, canRead = s.Table.Jobs.(stateReader)
	}
	var unread []string
	for _, part := range f.parts {
		for _, id := range part.IDs {
			if _, ok := f.known[id]; !ok && (s.Cause != "" || len(unread) < maxTallied) {
				unread = append(unread, id)
			}
		}
	}
	var read map[string]sqlq.Job
	if canRead && len(unread) > 0 {
		var err error
		if read, err = table.StatesOf(ctx, unread, s.DeadLetter); err != nil && (!f.isPortable() || s.Cause != "" || ctx.Err() == nil) {
			return err
		}
	}
	for i, part := range f.parts {
		f.parts[i].IDs = slices.DeleteFunc(part.IDs, func(id string) bool {
			job, ok := f.known[id]
			if !ok {
				job, ok = read[id]
			}
			matches := matchesCause(s.Cause, job.Cause)
			if ok && matches && f.review != nil {
				f.Causes.Add(OfJob(&job, ""))
			}
			return !matches
		})
	}
	return nil
}

// keepWithin enforces bounds that have no IDs. AsOf does not exclude an older job that has entered the
// state since, so the count is checked too.
func (p *Plan) keepWithin() error {
	b := p.selection.Within
	if b == nil || len(p.selection.IDs) > 0 {
		return nil
	}
	confirmed, err := unpackRows(b.Rows)
	if err != nil {
		return err
	}
	matching := 0
	for i, part := range p.parts {
		if confirmed != nil {
			part.IDs = slices.DeleteFunc(part.IDs, confirmed.lacks)
			p.parts[i] = part
		}
		matching += len(part.IDs)
	}
	if matching > b.Count {
		return &ExcessError{Matching: matching, Confirmed: b.Count}
	}
	p.parts = slices.DeleteFunc(p.parts, func(p part) bool { return b.Groups != nil && !slices.Contains(b.Groups, p.Group) })
	return nil
}

// ExcessError reports that more jobs match than the plan of Selection.Within has counted.
type ExcessError struct{ Matching, Confirmed int }

func (e *ExcessError) Error() string {
	return fmt.Sprintf("nothing was changed: %d jobs match now, but %d were confirmed; select and confirm them again, or pause the queue first", e.Matching, e.Confirmed)
}

// bind sets the bounds of a portable plan. A few rows are named, because a count would let other rows take
// their places.
func (p *Plan) bind() {
	b := &p.Bounds
	b.Count = p.Count
	namesRows := p.Count <= maxIDs || p.More
	for _, part := range p.parts {
		b.Until = later(b.Until, boundAfter(part.Latest))
		switch {
		case namesRows:
			b.IDs = append(b.IDs, part.IDs...)
		case p.selection.Table != nil:
			b.Groups = append(b.Groups, part.Group)
		}
	}
	b.Groups = slices.Compact(slices.Sorted(slices.Values(b.Groups)))
	if namesRows {
		b.AsOf = ""
	} else if p.change.Kind == Cancel {
		b.Rows = packRows(p.parts)
	}
}
