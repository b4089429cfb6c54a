package schedule

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// This file implements Entry.RunOnStart. An additional row, the start row, stores when an entry last ran
// at a start. The process that advances it publishes the message in the same transaction.

const (
	// startPrefix begins the id of a start row. No result of escape begins with it, so no release takes
	// the row for an entry's own or for a sibling.
	startPrefix = `\start `
	// startWindow is how long one run serves the processes that start after it.
	startWindow = time.Minute
)

func startID(e *Entry) string { return startPrefix + escape(e.Name) }

// runOnStart publishes the entry's run at start, unless this process or another has done so.
func (r *runner) runOnStart(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) error {
	if !p.RunOnStart || p.ranOnStart {
		return nil
	}
	if p.startedAt.IsZero() {
		p.startedAt = now
	}
	err := r.publishStart(ctx, p, rows, now)
	if err != nil && !errors.Is(err, errOvertaken) {
		return r.table.Explain(fmt.Sprintf("publishing %q at start", p.Name), err)
	}
	p.ranOnStart = true
	return nil
}

func (r *runner) publishStart(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) (err error) {
	id := startID(&p.Entry)
	known, exists := rows[id]
	if !exists {
		never := time.Unix(0, 0)
		if err := r.insertRow(ctx, &entryState{id: id}, never); err != nil {
			return err
		}
		known = stamp(formatTime(never))
	}
	if p.servedBy(known, now) {
		return nil
	}
	var msgs []settle.Message
	if !p.hasDueInstant(rows, now) { // otherwise that instant is the run at start
		if msgs, err = p.messages([]time.Time{now}); err != nil {
			return err
		}
	}
	// A duplicate needs no warning: a unique key is how an entry limits its runs at start.
	if _, err := r.publish(ctx, p, []change{{id, known, now}}, msgs); err != nil {
		return err
	}
	p.To.Wake()
	return nil
}

// servedBy reports whether the run in a start row counts for this process too. A time that is invalid or
// far in the future does not, so it is overwritten.
func (p *entryState) servedBy(row stamp, now time.Time) bool {
	last, err := row.time()
	return err == nil && p.startedAt.Sub(last) < startWindow && last.Sub(now) < startWindow
}

// hasDueInstant reports whether a regular run of the entry is about to be published.
func (p *entryState) hasDueInstant(rows map[string]stamp, now time.Time) bool {
	siblings := p.siblings(rows, now)
	last, err := rows[p.id].time()
	if err != nil { // advance inserts a missing row, and reports an invalid one
		last = p.start(siblings, now)
	}
	slots, _ := due(p.When, p.Missed, last, now)
	return len(p.unpublished(slots, siblings)) > 0
}
