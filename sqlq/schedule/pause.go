package schedule

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq/internal/database"
)

// This file pauses entries. A name's pause row has the time at which its pause began, or notPaused. Every
// transaction that advances an entry checks that row after it has locked the entry's own.

const (
	// pausePrefix begins the id of a pause row. It cannot collide with an entry's start row, because no
	// result of escape begins with `\p`.
	pausePrefix = startPrefix + `\pause `
	// notPaused is the time in the pause row after a resume, which therefore needs no DELETE privilege.
	notPaused stamp = "1970-01-01T00:00:00Z"
)

// pauseRow returns the id of the pause row for an entry's row. It takes the name from the id, so that a
// process without the entry finds the same row even if a custom When contains the separator.
func pauseRow(entryID string) string {
	name, _ := splitID(entryID)
	return pausePrefix + digest(escape(name))
}

// pauseCheck returns the change that fails if the pause row of an entry's row is no longer as in rows.
// It takes no lock, so that a run that hangs cannot prevent a pause.
func pauseCheck(rows map[string]stamp, entryID string) change {
	id := pauseRow(entryID)
	return change{id: id, from: rows[id], unlocked: true}
}

// isPaused reports whether the entry with this row is paused.
func isPaused(rows map[string]stamp, entryID string) bool { return rows[pauseRow(entryID)].pauses() }

// pauses reports whether a pause row with this time pauses its entry. An invalid time does.
func (s stamp) pauses() bool { return s != "" && s != notPaused }

// Pause stops the named entry from publishing in every process, until [Scheduler.Resume]. The pause is stored
// in the table, and survives restarts and changes of the entry's times. A paused entry advances without
// publishing, and skips RunOnStart. Instants that were missed before the pause are dropped too. Enqueued jobs
// stay, and [Scheduler.RunNow] still works.
//
// The name of one of s.Entries means that entry. Any other name that several services have is an
// [ErrAmbiguousName]; pass a [Status].Selector instead. The same holds for Resume, Forget and StatusOf.
//
// Pause waits for a run that is being published. It does nothing more if the entry is already paused. It
// returns [ErrNoEntry] unless the name is in s.Entries or in the table. The scheduler need not be running.
// Pause is safe for concurrent use.
func (s *Scheduler) Pause(ctx context.Context, name string) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	if err := r.pause(ctx, name); err != nil {
		return err
	}
	if err := r.awaitRuns(ctx, name); err != nil {
		return fmt.Errorf("%s: entry %q is paused, but a run that has begun may still be published: %w", s.Name(), name, err)
	}
	return nil
}

// Resume ends the pause of the named entry, which continues with its next instant. No earlier instant is
// published, whatever Entry.Missed says, and neither is a skipped run at start. [Status].DroppedSince shows when that
// period begins.
//
// Resume does nothing if the entry is not paused. It returns [ErrNoEntry] unless the name is in s.Entries or
// in the table. The scheduler need not be running. Resume is safe for concurrent use.
func (s *Scheduler) Resume(ctx context.Context, name string) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	return r.resume(ctx, name)
}

func (r *runner) pause(ctx context.Context, name string) error {
	for {
		found, err := r.findNamed(ctx, name)
		if err != nil || found.pause.pauses() {
			return err
		}
		if _, exists := found.all[found.pauseID]; exists {
			err = r.apply(ctx, change{id: found.pauseID, from: found.pause, to: found.now})
		} else {
			err = r.insertRow(ctx, &entryState{id: found.pauseID}, found.now)
		}
		if !isOvertaken(err) {
			return r.table.Explain(fmt.Sprintf("pausing %q", name), err)
		}
	}
}

// awaitRuns waits for the transactions that have locked a row of the name, because they may have missed its pause.
func (r *runner) awaitRuns(ctx context.Context, name string) error {
	found, err := r.findNamed(ctx, name)
	if err != nil {
		return err
	}
	for _, id := range append(found.entryIDs, startID(&Entry{Name: found.name})) {
		if err := r.apply(ctx, change{id: id}); err != nil && !isOvertaken(err) { // only the lock matters
			return err
		}
	}
	return nil
}

// apply commits changes without publishing.
func (r *runner) apply(ctx context.Context, changes ...change) error {
	_, err := r.commit(ctx, nil, changes, nil, "")
	return err
}

func (r *runner) resume(ctx context.Context, name string) error {
	for {
		found, err := r.findNamed(ctx, name)
		if err != nil || !found.pause.pauses() {
			return err
		}
		changes := append(r.skipDue(ctx, found), change{id: found.pauseID, from: found.pause, to: time.Unix(0, 0)})
		if err := r.apply(ctx, changes...); !isOvertaken(err) {
			return r.table.Explain(fmt.Sprintf("resuming %q", name), err)
		}
	}
}

// skipDue returns the changes that advance a name's rows past their due instants. There are such instants if no
// scheduler ran during the pause.
func (r *runner) skipDue(ctx context.Context, found namedRows) (changes []change) {
	var parser entryState
	var passed time.Time
	for _, id := range found.entryIDs {
		last, err := found.all[id].time()
		if err != nil { // the scheduler reports that, and publishes nothing
			continue
		}
		_, spelling := splitID(id)
		w := parser.parse(spelling)
		if found.defined != nil && found.defined.id == id {
			w = found.defined.When
		}
		until := found.now // if the instants are unknown
		if w != nil {
			_, until = due(w, MissedLast, last, found.now)
		}
		if until.After(last) {
			changes = append(changes, change{id: id, from: found.all[id], to: until})
			passed = latest(passed, until)
		}
	}
	if changes == nil {
		return nil
	}
	p := found.defined
	if p == nil {
		p = parser.stored(changes[0].id)
	}
	return append(changes, r.marks(ctx, p, found.all, found.now, passed, nil, nil)...)
}

// namedRows is what the table has for one name.
type namedRows struct {
	all      map[string]stamp // the whole table
	now      time.Time
	name     string      // as the table has it
	defined  *entryState // nil if the name is known only from the table
	entryIDs []string    // the name's own rows, in the order in which schedulers lock them
	pauseID  string
	pause    stamp // empty if there is no pause row
}

// findNamed reads the rows of a name from the primary, or returns [ErrNoEntry] or [ErrAmbiguousName].
func (r *runner) findNamed(ctx context.Context, name string) (found namedRows, err error) {
	// SQLite reads an unknown quoted column as a string, so reading another table would not fail.
	if err := cmp.Or(r.table.Check(ctx)); err != nil {
		return found, r.table.Explain("reading the table", err)
	}
	if found.all, err = r.allRowsOn(ctx, database.Primary(r.table.DB)); err != nil {
		return found, r.table.Explain("reading the table", err)
	}
	if found.now, err = r.clock(ctx); err != nil {
		return found, r.table.Explain("reading the clock", err)
	}
	if found.name, found.defined, err = r.resolve(ctx, name, indexRows(found.all)); err != nil {
		return found, err
	}
	found.pauseID = pauseRow(escape(found.name + separator))
	if found.defined != nil {
		found.pauseID = pauseRow(found.defined.id)
	}
	found.pause = found.all[found.pauseID]
	for _, id := range slices.Sorted(maps.Keys(found.all)) {
		if isEntryRow(id) && pauseRow(id) == found.pauseID {
			found.entryIDs = append(found.entryIDs, id)
		}
	}
	if found.defined == nil && len(found.entryIDs) == 0 && !found.pause.pauses() {
		return found, fmt.Errorf("%w: table %q has no entry %q; check the name, or wait until a scheduler has started the entry", ErrNoEntry, r.Table, name)
	}
	return found, nil
}
