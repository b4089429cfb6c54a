package schedule

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file changes stored schedules. Each change locks the row first, so it is ordered with the enqueues.

// Put creates a schedule, or replaces the one with that name. Later runs use the new job. Put can begin a
// pause but does not end one, and keeps the instants that are already due. The next other instant follows both
// the put and the last enqueued instant.
//
// If the schedule is invalid, the error wraps a [*FieldError] and is marked with [settle.Permanent].
func (s *Store) Put(ctx context.Context, schedule Stored) error {
	doing := fmt.Sprintf("putting %.300q", schedule.Name)
	put, err := s.newPut(&schedule, storedWhens{})
	if err != nil {
		return settle.Permanent(fmt.Errorf("%s: %s: %w", s.Name(), doing, err))
	}
	return s.write(ctx, doing, func(ctx context.Context, t *storeTable, tx driver.Execer) error { return t.put(ctx, tx, put) })
}

// storedPut is a valid schedule that Put or Sync stores.
type storedPut struct {
	name   string
	def    storedDefinition
	paused bool
	whens  storedWhens // shared by the puts of one call
}

func (s *Store) newPut(schedule *Stored, whens storedWhens) (*storedPut, error) {
	def, err := schedule.define(s.To)
	return &storedPut{schedule.Name, def, schedule.Paused, whens}, err
}

// apply is the storedRule of the put.
func (p *storedPut) apply(r *storedRow, now time.Time) error {
	r.paused = r.paused || p.paused
	return r.put(p.def, p.whens, now)
}

// put locks one name, and applies p to its row.
func (t *storeTable) put(ctx context.Context, tx driver.Execer, p *storedPut) error {
	if err := t.reserve(ctx, tx, p.name); err != nil {
		return err
	}
	row, now, err := t.lock(ctx, tx, p.name)
	if err != nil || row == nil {
		return cmp.Or(err, errStoreSuppressed)
	}
	return t.apply(ctx, tx, row, now, p.apply)
}

// Pause stops a schedule until Resume. Once the pause has committed, no instant is enqueued, even if it is
// due already. Enqueued jobs stay. Pause returns [ErrNoEntry] for an unknown name.
func (s *Store) Pause(ctx context.Context, name string) error {
	return s.change(ctx, "pausing", name, (*storedRow).pause)
}

// Resume continues a paused schedule with its next instant, and does not make up for the pause. It has no
// effect on a schedule that is not paused, and returns [ErrNoEntry] for an unknown name.
func (s *Store) Resume(ctx context.Context, name string) error {
	return s.change(ctx, "resuming", name, (*storedRow).resume)
}

// RunNow requests one extra job, even if the schedule is paused. A process that serves the store enqueues it
// within about a second, and it becomes the schedule's last job. If its unique key is taken, [Stored].RunSkipped
// shows that instead. Further requests until then have no effect, and the next instant does not change. RunNow
// returns [ErrNoEntry] for an unknown name.
func (s *Store) RunNow(ctx context.Context, name string) error {
	return s.change(ctx, "running", name, (*storedRow).requestRun)
}

// RunOnce is like [Store.RunNow] for a request that may arrive twice, such as a form. last is the schedule's
// [Stored].LastRunOnce when the request was made. Among all processes, only one call with that time requests a
// job, and the others return [ErrAlreadyRun].
func (s *Store) RunOnce(ctx context.Context, name string, last time.Time) error {
	return s.change(ctx, "running", name, func(r *storedRow, now time.Time) error { return r.requestOnce(last, now) })
}

// Delete removes a schedule. Once that has committed, it enqueues nothing more. Enqueued jobs stay.
// Delete returns [ErrNoEntry] for an unknown name.
func (s *Store) Delete(ctx context.Context, name string) error {
	return s.write(ctx, fmt.Sprintf("deleting %.300q", name), func(ctx context.Context, t *storeTable, tx driver.Execer) error {
		if _, _, err := s.lockExisting(ctx, t, tx, name); err != nil {
			return err
		}
		return t.remove(ctx, tx, name)
	})
}

// storedRule changes a row at the database's time.
type storedRule func(r *storedRow, now time.Time) error

// change applies a rule to an existing schedule.
func (s *Store) change(ctx context.Context, doing, name string, rule storedRule) error {
	return s.write(ctx, fmt.Sprintf("%s %.300q", doing, name), func(ctx context.Context, t *storeTable, tx driver.Execer) error {
		row, now, err := s.lockExisting(ctx, t, tx, name)
		if err != nil {
			return err
		}
		return t.apply(ctx, tx, row, now, rule)
	})
}

// lockExisting locks and returns a schedule, or returns [ErrNoEntry]. In the caller's transaction, whose
// isolation level is unknown, it reserves the name first.
func (s *Store) lockExisting(ctx context.Context, t *storeTable, tx driver.Execer, name string) (*storedRow, time.Time, error) {
	if !isStoredName(name) {
		return nil, time.Time{}, ErrNoEntry
	}
	if s.inTx {
		if err := t.reserve(ctx, tx, name); err != nil {
			return nil, time.Time{}, err
		}
	}
	row, now, err := t.lock(ctx, tx, name)
	switch {
	case err != nil || row == nil:
		return nil, now, cmp.Or(err, ErrNoEntry)
	case row.isPlaceholder():
		return nil, now, cmp.Or(t.remove(ctx, tx, name), ErrNoEntry)
	}
	return row, now, nil
}

// apply writes a locked row if the rule changes it. If the rule fails, it leaves no placeholder.
func (t *storeTable) apply(ctx context.Context, tx driver.Execer, row *storedRow, now time.Time, rule storedRule) error {
	changed := *row
	err := rule(&changed, now)
	switch {
	case err != nil && row.isPlaceholder():
		return cmp.Or(t.remove(ctx, tx, row.name), settle.Permanent(err))
	case err != nil:
		return settle.Permanent(err)
	case changed == *row:
		return nil
	}
	return t.update(ctx, tx, &changed)
}
