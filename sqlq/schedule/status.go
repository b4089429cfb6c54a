package schedule

import (
	"context"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Status is the last and next run of one entry.
type Status struct {
	// Name and When describe the entry. The table stores both in lower case.
	Name, When string
	// Last is the most recent instant that a scheduler handled. It is zero if there was none yet.
	// With MissedNone or a pause, that instant may have been skipped. For a custom When that is known
	// only from the table, Last may also be the time at which the entry began or was resumed.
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
	// LastRunOnce is when [Scheduler.RunOnce] last published a run of a defined entry, or zero.
	LastRunOnce time.Time
}

// Status returns the last and next run of each of s.Entries, in that order. It only reads the table,
// so the scheduler need not be running.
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
	var all []Status
	for _, p := range r.entries {
		st := Status{Name: p.Name, When: p.When.String(), Next: p.When.Next(now), Defined: true, Paused: isPaused(rows, p.id)}
		st.LastRunOnce = lastRunOnce(rows, p.Name)
		if last, begun := rows[p.id]; begun {
			st.fill(p.When, last, now)
		}
		all = append(all, st)
	}
	s.mu.Lock()
	changed := s.changed
	s.mu.Unlock()
	if len(r.entries) > 0 || changed {
		return all, nil
	}
	var parser entryState
	for _, id := range slices.Sorted(maps.Keys(rows)) {
		if strings.HasPrefix(id, startPrefix) {
			continue
		}
		st := storedStatus(id, rows[id], now, &parser)
		st.Paused = isPaused(rows, id)
		all = append(all, st)
	}
	return all, nil
}

// storedStatus describes an entry by its row alone. parser caches the spellings, whose time zones are slow to load.
func storedStatus(id string, row stamp, now time.Time, parser *entryState) Status {
	name, spelling := splitID(id)
	st := Status{Name: name, When: unescape(spelling)}
	st.fill(parser.parse(spelling), row, now)
	return st
}

// splitID returns the name in the id of an entry's row, and the spelling of its When as it is stored.
func splitID(id string) (name, spelling string) {
	at := strings.LastIndex(id, separator)
	if at < 0 {
		return unescape(id), ""
	}
	return unescape(id[:at]), id[at+len(separator):]
}

// fill sets the times from an entry's row. w is nil if the instants are unknown.
func (st *Status) fill(w When, row stamp, now time.Time) {
	last, err := row.time()
	switch {
	case err != nil: // the scheduler logs that, and publishes nothing
		st.Next = time.Time{}
		st.Overdue = true
	case w == nil:
		st.Last = last
	default:
		if includes(w, last) { // otherwise it is when the entry began
			st.Last = last
		}
		st.Next = w.Next(last)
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
