package engine

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// This file is about rows whose lock was lost with its connection: what became of their transaction, and who counts the attempt.

// overtake is for rows that were claimed while deliveries of this session still have them: the server has ended their transactions.
// Their attempts are owed from now on, so that no handler has a row more often than its cap says.
func (f *rowLock) overtake(ctx context.Context, rows []*row) {
	if f.s.texts.count == nil || len(rows) == 0 {
		return
	}
	claimed := make(map[any]*row, len(rows))
	for _, r := range rows {
		claimed[mapKey(r.id)] = r
	}
	// Whether one that is in settlement has spent an attempt only that finds out. It does not need the row for that.
	for began := time.Now(); f.owe(claimed) && ctx.Err() == nil && time.Since(began) < overtakeTime; {
		time.Sleep(time.Millisecond)
	}
}

// overtakeTime is how long a claim waits at most for such a settlement.
const overtakeTime = time.Second

// owe notes the attempts of deliveries whose rows are among those claimed, by id. It reports whether one of them is in settlement.
func (f *rowLock) owe(claimed map[any]*row) (settling bool) {
	w := &f.s.work
	w.mu.Lock()
	defer w.mu.Unlock()
	for other := w.head; other != nil; other = other.next {
		switch r := claimed[mapKey(other.id)]; {
		case r == nil, other.uncounted:
		case other.state == rowSettling:
			settling = true
		case other.attempt == r.attempt:
			other.uncounted = true
			f.s.shared.uncounted.add(other)
		}
	}
	return settling
}

// fallen ends a connection whose rows are not held any more. Their attempts are counted before it
// is given back, so that no claim of this session comes before that unless it has to.
func (f *rowLock) fallen(ctx context.Context, pin *pinned, why error, groups ...[]*job) {
	f.markDead(pin, why)
	for _, todo := range groups {
		f.settleDead(ctx, pin, todo)
	}
	f.release(pin)
}

// settleDead finds out what became of rows whose connection is lost: their
// transaction is committed, or it is rolled back and the attempt is counted now.
func (f *rowLock) settleDead(ctx context.Context, pin *pinned, todo []*job) {
	s := f.s
	committed, err := f.committed(ctx, pin, todo)
	for _, j := range todo {
		switch {
		case err != nil:
			s.fail([]*job{j}, err)
		case committed:
			j.s.Err = nil
		default:
			j.s.Err = f.counted(ctx, j, pin.dead)
		}
	}
}

// committed reports whether the transaction on a dead connection took effect.
func (f *rowLock) committed(ctx context.Context, pin *pinned, todo []*job) (bool, error) {
	s := f.s
	if !pin.unsure {
		return false, nil
	}
	if s.texts.committed == nil || !pin.txID.Valid {
		return s.vanished(ctx, todo[0].row)
	}
	known, err := f.ended(ctx, pin.txID)
	reused := s.queue.db.Dialect.(Server).ReusesNames()
	switch {
	case known == nil && err == nil && reused && !f.mayLast(ctx, todo[0].row):
		return s.vanished(ctx, todo[0].row)
	case known == nil:
		return false, fmt.Errorf("commit outcome not yet known: %w", errors.Join(pin.dead, err))
	case *known == over:
		return s.vanished(ctx, todo[0].row)
	}
	return *known == 1, nil
}

// asked reports whether the runtime is to ask once more, and counts that.
func (r *row) asked() bool {
	r.asks++
	return r.asks <= maxAsks
}

// maxAsks is how often the runtime is let ask again while a row that is to be
// counted is locked: by the server's end of the lost connection, for a moment, or by somebody who has it.
const maxAsks = 5

// counted counts the attempt of a row that was rolled back, and returns what its delivery is told.
func (f *rowLock) counted(ctx context.Context, j *job, why error) error {
	s, r := f.s, j.row
	if s.event(j) == eventRelease {
		return nil
	}
	f.s.work.mu.Lock()
	owed := r.uncounted
	f.s.work.mu.Unlock()
	if s.texts.count == nil || owed {
		return lostLock(s.source, r, why)
	}
	done, err := f.count(ctx, r)
	if err == nil && !done {
		err = f.yielded(ctx, r)
	}
	if err != nil {
		return fmt.Errorf("%s: counting the attempt of row %s after losing its lock: %w", s.source, idText(r.id), errors.Join(why, err))
	}
	return lostLock(s.source, r, why)
}

// count counts the attempt of a row that nobody has, and what is owed for it. It reports
// false if somebody has the row, or had it.
func (f *rowLock) count(ctx context.Context, r *row) (done bool, err error) {
	s := f.s
	for range s.shared.uncounted.count(r) + 1 {
		vs := s.valuesOf(r)
		n, err := s.texts.count.exec(ctx, s.queue.db.DB, &vs)
		if err != nil || n == 0 {
			return false, err
		}
		s.shared.uncounted.pay(attemptKeyOf(r))
		s.work.mu.Lock() // a claim of the row may look at it, see overtake
		r.attempt++
		s.work.mu.Unlock()
	}
	return true, nil
}

// yielded returns an error as long as a row that was not counted may be locked by the
// lost connection alone. Once that is over it is somebody else's, who counts for us.
func (f *rowLock) yielded(ctx context.Context, r *row) error {
	known, err := f.ended(ctx, r.pinned.txID)
	if err != nil {
		return err
	}
	gone, err := f.s.vanished(ctx, r)
	switch {
	case err != nil || gone:
		return err
	case known == nil && r.asked():
		return errLocked
	}
	f.s.shared.uncounted.add(r)
	return nil
}

var errLocked = errors.New("the row is locked")
