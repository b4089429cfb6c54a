package schedule

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/gather"
)

// This file lets the runs at start of one queue share a transaction. It replaces only the first try of
// publishStartJob, and each entry then continues with its own result. If the transaction fails, as it does
// after another process's start, each entry makes that try alone and reports its own errors.

const (
	// maxGroupedStarts is the most entries of that transaction.
	maxGroupedStarts = 64
	// maxStartGroups is the number of concurrent transactions. Each makes its queue claim and settle a burst
	// of jobs, so with maxConcurrent of them a start would open more connections than single runs do.
	maxStartGroups = 2
)

// groupedStart is an entry's part of the transaction.
type groupedStart struct {
	*entryState
	rows    map[string]stamp
	now     time.Time
	changes []change
	message settle.Message
	table   string // the tableDigest of its target
	outcome startOutcome
}

// startOutcome is what a committed group has done for one entry.
type startOutcome struct {
	publication
	marked, recorded bool            // it has also written the entry's last run, and its run row
	unrecorded       *fallback.Group // nil unless those writes have failed
}

// groupableStarts returns the entries that have a run at start to try, and share their queue with another.
func groupableStarts(entries []*entryState) map[*entryState]bool {
	first := make(map[Target]*entryState)
	groupable := make(map[*entryState]bool)
	for _, p := range entries {
		_, onTable := p.To.(sqlq.Queue)
		_, onBroker := p.To.(backend.JobSource)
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

// startInGroup tries to publish the entry's run at start together with others, and leaves the result in
// p.attempt. The caller holds no token. The wait for the group does not count towards callTimeout.
func (r *runner) startInGroup(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) {
	var s *groupedStart
	r.tokens <- struct{}{}
	_ = r.callEntry(ctx, p, func(ctx context.Context) error { // pollEntry reports a panic
		s = r.planStart(ctx, p, rows, now)
		return nil
	})
	<-r.tokens
	work := gather.Work[*groupedStart]{
		Most: maxGroupedStarts,
		Enter: func(ctx context.Context) (context.Context, func()) {
			r.groups <- struct{}{}
			r.tokens <- struct{}{}
			return ctx, func() {
				<-r.tokens
				<-r.groups
			}
		},
		Batch: func(ctx context.Context, all []*groupedStart) error {
			err := r.callEntry(ctx, all[0].entryState, func(ctx context.Context) error { return r.publishStarts(ctx, all) })
			if errors.Is(err, errUnknownDuplicate) || isOvertaken(err) { // a healthy scheduler has these
				return err
			}
			return r.operation("runs at start").SharedError(len(all), err)
		},
		Grace: func() time.Duration { return 0 },
	}
	if s == nil {
		return
	}
	if err := r.starts.Do(ctx, p.To, s, work); err != nil {
		p.attempt.failed = database.GroupOf(err)
		return
	}
	p.attempt.grouped = &s.outcome
}

func (r *runner) operation(name string) database.Operation {
	return database.Operation{DB: r.table.DB, Name: name, Table: r.table.Name, Logger: r.Logger}
}

// planStart returns nil unless publishStart would publish a message with the scheduler's key.
func (r *runner) planStart(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) *groupedStart {
	known, exists := rows[startID(&p.Entry)]
	if !exists || p.removed.Load() || isPaused(rows, p.id) || p.servedBy(known, now) || p.hasDueInstant(rows, now) {
		return nil
	}
	msgs, err := p.startMessages(now)
	if err != nil || msgs[0].Unique != (settle.Unique{}) || r.findTarget(ctx, p) != nil || p.target == "" {
		return nil
	}
	return &groupedStart{
		entryState: p, rows: rows, now: now, changes: p.startChanges(rows, known, now), message: r.withStartKey(p, msgs[0]), table: tableDigest(p.target),
	}
}

var errUnknownDuplicate = errors.New("the queue does not report which messages were duplicates")

// publishStarts commits the runs of all entries or of none, and sets their outcomes.
func (r *runner) publishStarts(ctx context.Context, all []*groupedStart) error {
	slices.SortFunc(all, func(a, b *groupedStart) int { return strings.Compare(a.Name, b.Name) }) // the order of their locks
	var changes []change
	var msgs []settle.Message
	for _, s := range all {
		changes = append(changes, s.changes...)
		msgs = append(msgs, s.message)
	}
	to := all[0].To
	result, err := r.commitIf(r.scheduled(ctx, all[0].entryState), startTarget{to}, changes, msgs, to.(sqlq.Queue).Name(), func(result publication) error {
		unknown := result.skipped
		for i := range all {
			unknown -= result.of(i).skipped
		}
		if unknown != 0 {
			return errUnknownDuplicate
		}
		return nil
	})
	if err != nil {
		return err
	}
	to.Wake()
	for i, s := range all {
		s.outcome.publication = result.of(i)
	}
	if err := r.recordStarts(ctx, all); err != nil {
		failed := r.operation("record runs at start").Failed(len(all)-result.skipped, err)
		for _, s := range all {
			s.outcome = startOutcome{publication: s.outcome.publication, unrecorded: failed}
		}
	}
	return nil
}

// of returns the part of a publication with receipts that concerns one message.
func (result publication) of(i int) publication {
	own := publication{receipts: result.receipts[i : i+1]}
	if own.receipts[0].Duplicate {
		own.skipped = 1
	}
	return own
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
		if s.outcome.skipped > 0 {
			continue
		}
		err := replace(lastRow(s.Name), lastRow(s.Name), s.now, &s.outcome.marked)
		if runs := s.outcome.runs([]settle.Message{s.message}, TriggerStart, s.now); err == nil && len(runs) > 0 {
			old := readRunRow(s.rows, s.Name)
			err = replace(old.id, old.with(s.Name, s.table, runs), s.now, &s.outcome.recorded)
		}
		if err != nil {
			return err
		}
	}
	if len(steps) == 0 {
		return nil
	}
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, r.lockTimeout)
	defer end()
	return r.table.DB.Batch(ctx, r.table.DB.DB, func() []driver.Step { return steps })
}
