package schedule

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file records which instant had the last job of a name. An entry's own row cannot show that, because
// it also advances past instants without a job. Two further rows do. A table may lack them, or they may be
// behind, so an instant in an entry's row counts as a run unless the passed row has reached it.

const (
	lastPrefix   = startPrefix + `\last `   // its time is the instant of the last job, or neverRun
	passedPrefix = startPrefix + `\passed ` // its time is the latest instant without a job, or neverRun
)

var lastRunTask = outage.Task{Name: "recording the last runs of schedules", Effect: "a skipped instant may be shown as the last run", Once: true}

func lastRow(name string) string { return lastPrefix + digest(escape(name)) }

func passedRow(name string) string { return passedPrefix + digest(escape(name)) }

// happened returns the time of a row that begins with neverRun, or zero.
func (s stamp) happened() time.Time {
	if at := s.orZero(); at.After(neverRun) {
		return at
	}
	return time.Time{}
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// hasRun reports whether the time in a row of the entry's name is an instant that had a job.
func (p *entryState) hasRun(rows map[string]stamp, row sibling) bool {
	switch {
	case row.last.Equal(rows[lastRow(p.Name)].happened()) && row.when != nil:
		return includes(row.when, row.last)
	case !row.last.After(rows[passedRow(p.Name)].happened()):
		return false
	case row.when == nil:
		return mayBeInstant(row.last)
	}
	return includes(row.when, row.last)
}

// mayBeInstant reports whether a row's time can be an instant of an unknown When. A row that begins at such a
// time marks it as passed.
func mayBeInstant(at time.Time) bool { return at.Nanosecond() == 0 }

// lastRun returns the value of Status.Last. rows are those of the entry.
func (p *entryState) lastRun(rows map[string]stamp, now time.Time) time.Time {
	last := rows[lastRow(p.Name)].happened()
	for _, row := range append(p.siblings(rows, now), sibling{last: rows[p.id].orZero(), when: p.When}) {
		if p.hasRun(rows, row) {
			last = latest(last, row.last)
		}
	}
	return last
}

// markRows returns the rows of a name that has not run, and whose latest instant without a job is passed.
func markRows(name string, passed time.Time) [][]any {
	return [][]any{{lastRow(name), formatTime(neverRun)}, {passedRow(name), formatTime(passed)}}
}

// ensureMarks inserts the name's two rows if rows lacks them. A failure is only logged, and stops no run.
func (r *runner) ensureMarks(ctx context.Context, name string, rows map[string]stamp) {
	if rows[lastRow(name)] != "" && rows[passedRow(name)] != "" {
		return
	}
	call, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, r.lockTimeout)
	defer end()
	r.lastRunCheck.Record(ctx, r.Logger, lastRunTask, r.insertMissing(call, markRows(name, neverRun)))
}

// marks returns the changes that record an advance to until, which publishes one of msgs for each of slots.
func (r *runner) marks(ctx context.Context, p *entryState, rows map[string]stamp, now, until time.Time, slots []time.Time, msgs []settle.Message) []change {
	r.ensureMarks(ctx, p.Name, rows)
	enqueued := func(result publication) time.Time {
		for i := range slices.Backward(msgs) {
			if result.enqueued(msgs, i) {
				return slots[i]
			}
		}
		return time.Time{}
	}
	var unrecorded time.Time // a run that only the entry's row shows, which the passed row is about to hide
	if last := p.lastRun(rows, now); !last.Equal(rows[lastRow(p.Name)].happened()) {
		unrecorded = last
	}
	return []change{
		{id: lastRow(p.Name), afterwards: func(result publication) time.Time { return cmp.Or(enqueued(result), unrecorded) }},
		{id: passedRow(p.Name), afterwards: func(result publication) time.Time {
			if enqueued(result).Equal(until) {
				return time.Time{}
			}
			return latest(until, rows[passedRow(p.Name)].happened())
		}},
	}
}

// enqueued reports whether one of the published messages has a job. Without receipts, the duplicates are taken
// to be the last messages, whose key the first has taken.
func (result publication) enqueued(msgs []settle.Message, i int) bool {
	if result.receipts == nil {
		return i < len(msgs)-result.skipped
	}
	return !result.receipts[i].Duplicate || msgs[i].Unique.Replace
}

// markExtraRun records the job of RunNow or RunOnStart after its commit, so that it needs no further privilege.
func (r *runner) markExtraRun(ctx context.Context, p *entryState, rows map[string]stamp, at time.Time) (written bool) {
	r.ensureMarks(ctx, p.Name, rows)
	call, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, r.lockTimeout)
	defer end()
	_, err := r.replaceRow(call, lastRow(p.Name), lastRow(p.Name), at)
	r.lastRunCheck.Record(ctx, r.Logger, lastRunTask, err)
	return err == nil
}

// position returns the time in the entry's row. If that is an instant that has run under earlier rules of the
// time zone, position returns the instant that it is now. A run since then shows that an operator has written it.
func (p *entryState) position(rows map[string]stamp) (time.Time, error) {
	last, err := rows[p.id].time()
	if err != nil || !mayBeInstant(last) || last.Equal(rows[passedRow(p.Name)].happened()) {
		return last, err
	}
	ran := rows[lastRow(p.Name)].happened()
	for _, run := range readRunRow(rows, p.Name).runs { // some runs are recorded only there
		ran = latest(ran, run.At)
	}
	if c, ok := p.When.(*cronWhen); ok && c.loc != time.UTC && !ran.Before(last) && ran.Before(realInstant(c, last)) {
		return realInstant(c, last), nil
	}
	return last, nil
}
