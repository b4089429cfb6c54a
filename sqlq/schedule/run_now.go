package schedule

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// ErrNoEntry reports that a scheduler has no entry with the given name.
var ErrNoEntry = errors.New("no such entry")

// ErrAlreadyRun reports that [Scheduler.RunOnce] has published a run since the caller read the entry's status.
var ErrAlreadyRun = errors.New("the entry has already been run")

// oncePrefix begins the id of the row that has the time of a name's latest RunOnce.
const oncePrefix = startPrefix + `\once `

func onceRow(name string) string { return oncePrefix + digest(escape(name)) }

// neverRun is the time in that row before the first run.
var neverRun = time.Unix(0, 0)

// RunNow publishes one extra message of the named entry, built for the database's current time. The
// entry's next run does not change, and the scheduler need not be running. A pause does not apply.
//
// RunNow returns [ErrNoEntry] unless the name is in s.Entries. If the message has a unique key that
// another job holds, RunNow publishes nothing and returns [settle.ErrDuplicate]. The entry's [Status] and
// [History] then show the skipped run.
func (s *Scheduler) RunNow(ctx context.Context, name string) error {
	return s.runNow(ctx, name, nil)
}

// RunOnce is like [Scheduler.RunNow] for a request that may arrive twice, such as a form. last is the entry's
// [Status].LastRunOnce when the request was made. Among all processes, only one call with that time
// publishes, and the others return [ErrAlreadyRun]. A call that has failed can be repeated.
func (s *Scheduler) RunOnce(ctx context.Context, name string, last time.Time) error {
	return s.runNow(ctx, name, &last)
}

// runNow implements RunOnce, or RunNow if last is nil.
func (s *Scheduler) runNow(ctx context.Context, name string, last *time.Time) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	i := slices.IndexFunc(r.entries, func(e *entryState) bool { return strings.EqualFold(e.Name, name) })
	if i < 0 {
		return fmt.Errorf("%s: %w: %q is not in Scheduler.Entries", s.Name(), ErrNoEntry, name)
	}
	entry := r.entries[i]
	now, err := r.clock(ctx)
	if err != nil {
		return r.table.Explain("reading the clock", err)
	}
	rows, err := r.allRowsOn(ctx, database.Primary(r.table.DB))
	if err != nil && r.mayPass(err) { // publishing needs neither this table nor a privilege on it
		return r.table.Explain("reading the table", err)
	}
	r.adoptSuffixes(ctx, r.entries[i:i+1], indexRows(rows))
	var changes []change
	if last != nil {
		c, err := r.onceChange(ctx, entry.Name, *last, now)
		if err != nil {
			return r.table.Explain(fmt.Sprintf("recording a run of %q", entry.Name), err)
		}
		changes = append(changes, c)
	}
	return panics.Call(fmt.Sprintf("schedule: the Message or To of entry %q", entry.Name), func() error {
		m := entry.message(now)
		m.Unique.Tell = m.Unique.Key != "" && !m.Unique.Replace
		ctx := backend.Scheduled(ctx, backend.ScheduledRun{Target: entry.To, Name: rand.Text()}) // the transaction may be repeated
		msgs := []settle.Message{m}
		result, err := r.publish(ctx, entry, entry.To, changes, msgs)
		if isOvertaken(err) {
			err = ErrAlreadyRun
		}
		if errors.Is(err, settle.ErrDuplicate) {
			r.recordRuns(ctx, entry, rows, result.runs(msgs, TriggerManual, now))
		}
		if err != nil {
			return fmt.Errorf("schedule: publishing %q: %w", entry.Name, err)
		}
		entry.To.Wake()
		r.markExtraRun(ctx, entry, rows, now)
		r.recordRuns(ctx, entry, rows, result.runs(msgs, TriggerManual, now))
		return nil
	})
}

// onceChange returns the change that only one RunOnce with the time last can commit.
func (r *runner) onceChange(ctx context.Context, name string, last, now time.Time) (change, error) {
	id := onceRow(name)
	if last.IsZero() {
		last = neverRun
		if err := r.insertRow(ctx, &entryState{id: id}, last); err != nil && !isOvertaken(err) {
			return change{}, err
		}
	}
	if !now.After(last) {
		now = last.Add(time.Microsecond)
	}
	return change{id: id, from: stamp(formatTime(last)), to: now}, nil
}
