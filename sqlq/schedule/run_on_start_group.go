package schedule

import (
	"context"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/brokerjobs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/gather"
)

// This file publishes the runs at start of one queue in one transaction. That covers only the usual case.
// After anything else, such as a duplicate or another process's start, it rolls back, and each entry runs
// alone and reports its own errors.

// maxGroupedStarts is the most entries of that transaction.
const maxGroupedStarts = 64

// groupedStart is an entry's part of the transaction.
type groupedStart struct {
	*entryState
	rows    map[string]stamp
	now     time.Time
	changes []change
	message settle.Message
	table   string // the tableDigest of its target

	runs             []Run
	marked, recorded bool // its last run, and its runs
}

// groupableStarts returns the entries that have a run at start to try, and share their queue with another.
func groupableStarts(entries []*entryState) map[*entryState]bool {
	first := make(map[Target]*entryState)
	groupable := make(map[*entryState]bool)
	for _, p := range entries {
		_, onTable := p.To.(sqlq.Queue)
		_, onBroker := p.To.(brokerjobs.Source)
		switch {
		case !p.RunOnStart || p.ranOnStart || p.failed > 0 || !onTable || onBroker || !reflect.ValueOf(p.To).Comparable():
		case first[p.To] == nil:
			first[p.To] = p
		default:
			groupable[p], groupable[first[p.To]] = true, true
		}
	}
	return groupable
}

// startInGroup tries to publish the entry's run at start together with others. The caller holds no token.
func (r *runner) startInGroup(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) {
	var s *groupedStart
	r.tokens <- struct{}{}
	_ = r.callEntry(ctx, p, func(ctx context.Context) error {
		s = r.planStart(ctx, p, rows, now)
		return nil
	})
	<-r.tokens
	work := gather.Work[*groupedStart]{
		Most: maxGroupedStarts,
		Enter: func(ctx context.Context) (context.Context, func()) {
			r.tokens <- struct{}{}
			return ctx, func() { <-r.tokens }
		},
		Batch: func(ctx context.Context, all []*groupedStart) error {
			return r.callEntry(ctx, all[0].entryState, func(ctx context.Context) error { return r.publishStarts(ctx, all) })
		},
		Grace: func() time.Duration { return 0 },
	}
	if s == nil || r.starts.Do(ctx, p.To, s, work) != nil {
		return
	}
	p.ranOnStart = true
	if !s.marked {
		r.markExtraRun(ctx, p, rows, now)
	}
	if !s.recorded {
		r.recordRuns(ctx, p, rows, s.runs)
	}
}

// planStart returns nil unless the entry's run at start is the usual case of publishStart.
func (r *runner) planStart(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) *groupedStart {
	known, exists := rows[startID(&p.Entry)]
	if !exists || p.removed.Load() || isPaused(rows, p.id) || p.servedBy(known, now) || p.hasDueInstant(rows, now) {
		return nil
	}
	msgs, err := p.messages([]time.Time{now})
	if err != nil || msgs[0].Unique != (settle.Unique{}) || r.findTarget(ctx, p) != nil {
		return nil
	}
	m := r.withStartKey(p, msgs[0])
	m.Unique.Tell = true
	return &groupedStart{entryState: p, rows: rows, now: now, changes: p.startChanges(rows, known, now), message: m, table: tableDigest(p.target)}
}

// publishStarts publishes all of the runs or none.
func (r *runner) publishStarts(ctx context.Context, all []*groupedStart) error {
	slices.SortFunc(all, func(a, b *groupedStart) int { return strings.Compare(a.Name, b.Name) }) // the order of their locks
	var changes []change
	var msgs []settle.Message
	for _, s := range all {
		changes = append(changes, s.changes...)
		msgs = append(msgs, s.message)
	}
	to := all[0].To
	result, err := r.commit(r.scheduled(ctx, all[0].entryState), startTarget{to}, changes, msgs, to.(sqlq.Queue).Name())
	if err != nil {
		return err
	}
	to.Wake()
	for i, s := range all {
		s.runs = publication{receipts: result.receipts[i : i+1]}.runs(msgs[i:], TriggerStart, s.now)
	}
	if r.recordStarts(ctx, all) != nil {
		for _, s := range all {
			s.marked, s.recorded = false, false
		}
	}
	return nil
}

// recordStarts makes the first try of markExtraRun and recordRuns for all entries in one transaction.
func (r *runner) recordStarts(ctx context.Context, all []*groupedStart) error {
	var steps []driver.Step
	replace := func(from, to string, at time.Time, done *bool) error {
		step, err := r.table.Step(r.replacement(from, to, at))
		step.Touched = func(n int64) { *done = n > 0 }
		steps = append(steps, step)
		return err
	}
	for _, s := range all {
		err := replace(lastRow(s.Name), lastRow(s.Name), s.now, &s.marked)
		if err == nil && len(s.runs) > 0 {
			old := readRunRow(s.rows, s.Name)
			err = replace(old.id, old.with(s.Name, s.table, s.runs), s.now, &s.recorded)
		}
		if err != nil {
			return err
		}
	}
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, r.lockTimeout)
	defer end()
	return r.table.DB.Batch(ctx, r.table.DB.DB, func() []driver.Step { return steps })
}
