package schedule

import (
	"context"
	"strconv"
	"strings"
	"time"
)

// Status is the last and next run of one entry.
type Status struct {
	// Name and When describe the entry. The table stores both in lower case.
	Name, When string
	// Selector is empty unless several services have the entry's name. It then means this entry in every process, as
	// "cleanup@" or "cleanup@1a2b3c4d5e" does. For an entry that is known only from the table, Name is the same.
	Selector string
	// Last is the instant of the last job that was enqueued, or zero. For [Scheduler.RunNow] and RunOnStart, it is
	// the time of the call or the start. Skipped instants and those in a pause do not count.
	Last time.Time
	// Next is the first instant that no scheduler has handled. It is zero if there are no more, or
	// for a custom When that is known only from the table.
	Next time.Time
	// Overdue reports that Next passed more than a minute ago: no scheduler runs the entry, or
	// publishing fails.
	Overdue bool
	// Defined reports that the entry is in Scheduler.Entries, and not only known from the table.
	Defined bool
	// Paused reports that the entry advances without publishing; see [Scheduler.Pause].
	Paused bool
	// DroppedSince is zero unless the entry is paused. No instant from then until the resume is published. It is the
	// start of the pause, or Next if that is earlier because no scheduler has handled it.
	DroppedSince time.Time
	// LastRunOnce is when [Scheduler.RunOnce] last published a run of a defined entry, or zero.
	LastRunOnce time.Time
	// Skipped counts the instants that have passed without a job since Last, including those in a pause, up to 1,000.
	Skipped int

	// The remaining fields need a queue table as the target. They mean the same as in [Stored].

	// LastJob is the job of Last.
	LastJob LastJob
	// SkipReason is [SkipDuplicate] if an instant since that job was skipped for its unique key, and otherwise empty.
	SkipReason SkipReason
	// RunSkipped is the time of a RunNow that was skipped since that job, or zero. It is also zero once
	// that run has left the entry's [History].
	RunSkipped time.Time
	// KeyHolder is the id of the job that held the unique key at the latest skip, if that is known.
	KeyHolder string
	// Blocked reports that instants are skipped for their unique key, other than in an overlap with a job that runs.
	Blocked bool
}

// Status returns the last and next run of each of s.Entries, in that order. It only reads the table,
// and the last jobs with one query for each queue table, so the scheduler need not be running.
//
// If s never had Entries, Status returns every row of the table, sorted by name. The row of an entry
// that was removed or given other times remains in the table, and is reported as overdue; see
// [Scheduler.Forget].
func (s *Scheduler) Status(ctx context.Context) ([]Status, error) {
	r, err := s.settings()
	if err != nil {
		return nil, err
	}
	if invalid, _ := r.table.Check(ctx); invalid != nil { // the next statement reports other errors
		return nil, invalid
	}
	now, err := r.databaseTime(ctx)
	if err != nil {
		return nil, r.table.Explain("reading the time", err)
	}
	rows, err := r.allRows(ctx)
	if err != nil {
		return nil, r.table.Explain("reading the table", err)
	}
	index := indexRows(rows)
	r.adoptSuffixes(ctx, r.entries, index)
	entries := r.entries
	s.mu.Lock()
	changed := s.changed
	s.mu.Unlock()
	if len(entries) == 0 && !changed {
		var parser entryState
		for _, id := range index.ids {
			if isEntryRow(id) {
				entries = append(entries, parser.stored(id))
			}
		}
	}
	return r.statuses(ctx, entries, index, now), nil
}

// StatusOf returns the status of the entry that [Scheduler.Pause] would pause, or that method's error for the name.
// An entry that is known only from the table has one Status for each of its rows, if its times have changed.
func (s *Scheduler) StatusOf(ctx context.Context, name string) ([]Status, error) {
	r, err := s.settings()
	if err != nil {
		return nil, err
	}
	found, err := r.findNamed(ctx, name)
	if err != nil {
		return nil, err
	}
	entries := []*entryState{found.defined}
	if found.defined == nil {
		entries = nil
		var parser entryState
		for _, id := range found.entryIDs {
			entries = append(entries, parser.stored(id))
		}
	}
	return r.statuses(ctx, entries, indexRows(found.all), found.now), nil
}

// statuses returns the status of each entry.
func (r *runner) statuses(ctx context.Context, entries []*entryState, index rowIndex, now time.Time) (all []Status) {
	for _, p := range entries {
		_, spelling := splitID(p.id)
		st := Status{Name: p.givenName(), When: unescape(spelling), Defined: p.To != nil}
		selector := index.selector(p.Name)
		if given, _ := splitSuffix(p.Name); selector != given {
			st.Selector = strings.ToLower(selector)
		}
		if !st.Defined {
			st.Name = selector
		} else {
			st.When = p.When.String()
			st.Next = p.When.Next(now)
			st.LastRunOnce = index.all[onceRow(p.Name)].happened()
		}
		all = append(all, p.status(st, index.of(p), now))
	}
	r.addJobs(ctx, entries, all, index)
	return all
}

// status completes st from the entry's rows.
func (p *entryState) status(st Status, rows map[string]stamp, now time.Time) Status {
	st.Paused = isPaused(rows, p.id)
	st.Last = p.lastRun(rows, now)
	if _, begun := rows[p.id]; begun {
		st.fill(p, rows, now)
	}
	if st.Paused {
		st.DroppedSince = rows[pauseRow(p.id)].orZero()
		unhandled := st.Next
		if p.When == nil { // any instant after the row's time may be due
			unhandled = rows[p.id].orZero()
		}
		if !unhandled.IsZero() && (st.DroppedSince.IsZero() || unhandled.Before(st.DroppedSince)) {
			st.DroppedSince = unhandled
		}
	}
	if p.When == nil || st.Last.IsZero() {
		return st
	}
	passed := rows[passedRow(p.Name)].happened()
	for at := p.When.Next(st.Last); !at.IsZero() && !at.After(passed) && st.Skipped < maxCounted; at = p.When.Next(at) {
		st.Skipped++
	}
	return st
}

// stored returns the entry of a row's id. Its When is nil if it is custom. p only caches the spellings, whose
// time zones are slow to load.
func (p *entryState) stored(id string) *entryState {
	name, spelling := splitID(id)
	when := p.parse(spelling)
	return &entryState{Entry: Entry{Name: name, When: when}, id: id, parsed: p.parsed}
}

// splitID returns the name in the id of an entry's row, and the spelling of its When as it is stored.
func splitID(id string) (name, spelling string) {
	name, spelling, _ = strings.CutLast(id, separator)
	return unescape(name), spelling
}

// fill sets Next and Overdue from an entry's rows. Its When is nil if the instants are unknown.
func (st *Status) fill(p *entryState, rows map[string]stamp, now time.Time) {
	last, err := p.position(rows)
	switch {
	case err != nil: // the scheduler logs that, and publishes nothing
		st.Next = time.Time{}
		st.Overdue = true
	case p.When != nil:
		st.Next = p.When.Next(last)
		st.Overdue = !st.Next.IsZero() && now.Sub(st.Next) > missedAfter
	}
}

// unescape reverses [escape], except for the case.
func unescape(text string) string {
	if plain, err := strconv.Unquote(`"` + text + `"`); err == nil {
		return plain
	}
	return text
}
