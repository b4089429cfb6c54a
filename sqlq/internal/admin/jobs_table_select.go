package admin

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file selects the rows of an action across queues, for the web UI and the command. It reads the
// index ranges of one group after the other, so completed jobs do not slow down a selection of others.

// Select implements [action.Reader].
func (t TableJobs) Select(ctx context.Context, f action.Filter) ([]action.Part, []action.Skip, error) {
	s, scan, err := t.newSearch(ctx, f)
	if err != nil {
		return nil, nil, err
	}
	found, err := s.selectAll(ctx, scan)
	if err != nil {
		return nil, nil, s.failed(fmt.Sprintf("selecting the %s jobs of all queues", f.State), err)
	}
	return s.partsOf(found), s.skipped(), nil
}

func (s *survey) selectAll(ctx context.Context, scan *jobSearch) (all []tableMatch, err error) {
	if err := s.readGroups(ctx, s.maxSorted()); err != nil {
		return nil, err
	}
	if err := s.readRest(ctx); err != nil {
		return nil, err
	}
	if len(s.filter.IDs) > 0 {
		return scan.take(ctx, s.among(position{}, s.filter.IDs), math.MaxInt)
	}
	if s.filter.AsOf == "" { // a busy queue must not prolong the scan
		if s.filter.AsOf, err = s.asOf(ctx); err != nil {
			return nil, err
		}
	}
	if id := scan.filter.ID; id != "" && (s.filter.MessageID == "" || scan.storesIDAsRowID()) { // a scan finds only a Message.ID
		scan.filter.ID = ""
		if all, err = scan.take(ctx, s.among(position{}, []string{id}), 1); err != nil {
			return nil, err
		}
		all = slices.DeleteFunc(all, func(row tableMatch) bool { return !strings.EqualFold(schema.IDText(row.id), id) })
	}
	if s.filter.RowID != "" {
		return all, nil
	}
	for _, g := range s.wanted() {
		found, err := s.selectIn(ctx, g)
		if err != nil {
			return nil, err
		}
		all = append(all, found...)
	}
	return all, nil
}

// selectIn returns the matches in one group.
func (s *survey) selectIn(ctx context.Context, g action.Group) (all []tableMatch, err error) {
	state := s.filter.State
	l := *s.grouped
	l.GroupValue = g.Name
	scan, err := s.q.jobsIn(&l, state).newSearch(s.filter.JobFilter)
	if err != nil {
		return nil, err
	}
	var levels []int64
	if state != sqlq.JobCompleted {
		if levels, err = scan.jobs.levels(ctx); err != nil {
			return nil, err
		}
	}
	mayBeFIFO := schema.CanMark(&l) && l.Has(schema.RoleRetryAfter) && !l.Has(schema.RolePriority) && !scan.keepsPositions()
	own := newTableSQL(&l, s.filter)
	for streams := range scan.passes(state, levels) {
		if mayBeFIFO && (state == sqlq.JobScheduled || state == sqlq.JobRetrying) { // another queue's jobs may wait in place
			streams = append(streams, scan.jobs.streams(sqlq.JobReady, levels)...)
		}
		for _, rows := range streams {
			rows.narrow = allOf(own.inState(state), own.inSets(g))
			rows.args = own.args
			rows.group = l.Out(schema.RoleGroup, "t")
			found, err := scan.take(ctx, rows, math.MaxInt)
			if err != nil {
				return nil, err
			}
			all = append(all, found...)
		}
	}
	return all, nil
}

// partsOf sorts matches by group and id, so that copies of the jobs keep their order.
func (s *survey) partsOf(matches []tableMatch) (parts []action.Part) {
	slices.SortFunc(matches, func(a, b tableMatch) int { return schema.CompareIDs(a.id, b.id) })
	byGroup := make(map[string]action.Part)
	for _, row := range matches {
		part := byGroup[row.group]
		part.IDs = append(part.IDs, schema.IDText(row.id))
		if failed := timeOf(row.due); failed.After(part.Latest) {
			part.Latest = failed
		}
		byGroup[row.group] = part
	}
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		part := byGroup[group]
		part.Group = group
		part.Queue = s.queueOf(group)
		part.IDs = slices.Compact(part.IDs) // a job that is retried during the scan moves in the index
		parts = append(parts, part)
	}
	return parts
}
