package engine

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
)

// This file settles rows that are held by advisory locks, on the connections that have those.

func (f *advisoryLock) settle(ctx context.Context, jobs []job) {
	for _, group := range byConnection(jobs) {
		f.settleSeat(ctx, group[0].row.pinned, group)
	}
}

// settleSeat settles rows on the connection that has their locks, and gives the locks back.
func (f *advisoryLock) settleSeat(ctx context.Context, pin *pinned, todo []*job) {
	if !pin.reclaim() { // its handler was still at it: the locks are gone with the connection
		f.settleLost(ctx, todo, errTaken)
		return
	}
	if err := pin.lock(ctx); err != nil {
		f.s.fail(todo, err)
		return
	}
	defer pin.unlock()
	f.settleOn(ctx, pin, todo)
}

// settleOn is settleSeat for who has the connection. Rows that the database refuses to settle are put off, and their
// locks given back.
func (f *advisoryLock) settleOn(ctx context.Context, pin *pinned, todo []*job) {
	s := f.s
	if pin.dead != nil {
		f.settleDead(ctx, pin, todo)
		return
	}
	if s.transactional && s.event(todo[0]) == eventAck {
		f.settleAck(ctx, pin, todo[0])
		return
	}
	by := func(part []*job) error {
		return s.patiently(ctx, func(ctx context.Context) error { return f.settleTogether(ctx, pin, part) })
	}
	err := by(todo)
	if err != nil && len(todo) == 1 && s.queue.db.Answered(err) && !s.queue.db.Refuses(err) { // such as a deadlock, which passes
		err = by(todo)
	}
	if err != nil {
		s.settleApart(todo, err, by)
	}
	var lost []*job
	for _, j := range todo {
		switch err := j.s.Err; {
		case err == nil, isGone(err):
		case s.queue.db.Answered(err):
			f.putOff(ctx, pin, j, err)
		case ctx.Err() != nil && !unknown(err) && f.lives(ctx, pin): // there was no time left for it, and it is asked for again
		default:
			lost = append(lost, j)
			pin.unsure = pin.unsure || unknown(err)
			if pin.dead == nil {
				f.lose(pin, err)
			}
		}
	}
	if len(lost) > 0 {
		f.settleDead(ctx, pin, lost)
	}
}

// settleTogether settles rows in one transaction on the connection that has their locks, which it gives back.
func (f *advisoryLock) settleTogether(ctx context.Context, pin *pinned, todo []*job) error {
	if pin.dead != nil {
		return fmt.Errorf("advisory lock lost: %w", pin.dead)
	}
	unlocked := 0
	err := f.commit(ctx, pin, todo, &unlocked)
	var after *AfterError
	if err != nil && !errors.As(err, &after) {
		return err
	}
	pin.kept = unlocked == len(todo)
	for _, j := range todo {
		j.unlocked = true
	}
	f.s.conclude(ctx, todo)
	f.unlocked(pin, pin.kept, err)
	return nil
}

// unlocked ends a connection that did not have all locks which it was to give back.
func (f *advisoryLock) unlocked(pin *pinned, all bool, err error) {
	if all {
		return
	}
	err = errors.Join(errNotLocked, err)
	f.s.reg.Logger.Warn("advisory unlock failed; closing the connection", "error", err)
	f.lose(pin, err)
}

// lives reports whether a connection still has its locks.
func (f *advisoryLock) lives(ctx context.Context, pin *pinned) bool {
	f.ping(ctx, pin)
	return pin.dead == nil
}

// putOff puts a row off and then gives its lock back, so that nobody has it before. If the server takes that from nobody now, such as while somebody has the
// table locked, the row keeps its lock, and the runtime asks again.
func (f *advisoryLock) putOff(ctx context.Context, pin *pinned, j *job, why error) {
	s, r := f.s, j.row
	undone := s.transactional && s.event(j) == eventAck // what its handler wrote
	var told error
	failed := s.patiently(ctx, func(ctx context.Context) (err error) {
		told, err = s.tryPutOff(ctx, s.run.run, r, why)
		return err
	})
	r.owed, j.s.Err = nil, told
	if j.unlocked || pin.dead != nil {
		return // it went with the commit that changed nothing
	}
	if failed != nil && s.away(failed) {
		if undone {
			r.owed = why
		}
		s.quarantine.forget(r.id)
		s.fail([]*job{j}, failed)
		return
	}
	ctx, cancel := afterwards(ctx)
	defer cancel()
	unlocked := 0
	err := pin.conn.Batch(ctx, f.unlocks(f.locksOf(j), &unlocked))
	f.unlocked(pin, unlocked == 1, err)
}

// settleAck makes an ack true in its handler's transaction. If that is refused, what the handler wrote is undone, and the message comes
// again later, at no cost in attempts.
func (f *advisoryLock) settleAck(ctx context.Context, pin *pinned, j *job) {
	if why := j.row.owed; why != nil {
		f.putOff(ctx, pin, j, why)
		return
	}
	s, one, tx, unlocked := f.s, []*job{j}, pin.tx, 0
	pin.tx = nil
	open, refused, err := s.ackTx(ctx, tx, j, false, f.unlocks(f.locksOf(j), &unlocked)...)
	if open {
		if broken := tx.Rollback(ctx); broken != nil {
			refused, err = false, errors.Join(err, broken)
		}
	}
	var after *AfterError
	switch {
	case err == nil, errors.As(err, &after):
		s.conclude(ctx, one)
		f.unlocked(pin, unlocked == 1, err)
	case refused:
		f.putOff(ctx, pin, j, s.about(j, err))
	case errors.Is(err, errUntouched) && f.settleGone(ctx, pin, j):
	default: // what the handler wrote is undone, so the message has to come again
		pin.unsure = unknown(err)
		f.lose(pin, errors.Join(errUndone, err))
		f.settleDead(ctx, pin, one)
	}
}

// settleGone gives back the lock of a row that is out of the queue. It reports false, and does nothing, if the row is there.
func (f *advisoryLock) settleGone(ctx context.Context, pin *pinned, j *job) bool {
	gone, err := f.s.vanished(ctx, j.row)
	return gone && err == nil && f.settleTogether(ctx, pin, []*job{j}) == nil
}

// locksOf returns the locks of rows.
func (f *advisoryLock) locksOf(todo ...*job) []any {
	locks := make([]any, len(todo))
	f.mu.Lock()
	defer f.mu.Unlock()
	for i, j := range todo {
		locks[i] = j.row.dbLock
	}
	return locks
}

// lose ends a connection, and with it all locks that it has.
func (f *advisoryLock) lose(pin *pinned, why error) {
	f.kill(pin, why)
	f.notifyLost(pin, why)
}

// commit makes the verdicts true in a transaction and then gives the locks
// back. What a handler wrote in a transaction is undone first.
func (f *advisoryLock) commit(ctx context.Context, pin *pinned, todo []*job, unlocked *int) error {
	s := f.s
	after := f.unlocks(f.locksOf(todo...), unlocked)
	if tx := pin.tx; tx != nil {
		pin.tx = nil
		if err := tx.Rollback(ctx); err != nil {
			return err
		}
	}
	if s.pipelines(todo) {
		return pin.conn.Transact(ctx, s.steps(todo), after)
	}
	tx, err := pin.conn.Begin(ctx)
	if err != nil {
		return err
	}
	if err := s.applyVerified(ctx, tx, todo); err != nil {
		return errors.Join(err, tx.Rollback(ctx))
	}
	return tx.Commit(ctx, nil, after)
}

// settleDead finds out what became of rows whose connection is lost.
func (f *advisoryLock) settleDead(ctx context.Context, pin *pinned, todo []*job) {
	if !pin.unsure {
		f.settleLost(ctx, todo, pin.dead)
		return
	}
	s := f.s
	// What the server was told before the connection was lost it may still be at.
	var mark sql.NullString
	mark.String = pin.conn.Name()
	mark.Valid = mark.String != ""
	if known, err := f.ended(ctx, mark); err != nil || known == nil && mark.Valid && s.texts.committed != nil && f.mayLast(ctx, todo[0].row) {
		s.fail(todo, fmt.Errorf("commit outcome not yet known: %w", errors.Join(pin.dead, err)))
		return
	}
	for _, j := range todo {
		switch gone, err := s.vanished(ctx, j.row); {
		case err != nil:
			s.fail([]*job{j}, fmt.Errorf("commit outcome not yet known: %w", errors.Join(pin.dead, err)))
		case gone:
			j.s.Err = nil
		default:
			f.settleLost(ctx, []*job{j}, pin.dead)
		}
	}
}

// settleLost tells of rows whose locks are gone. The attempts of those that no
// handler decided on are given back, if nobody has them by now.
func (f *advisoryLock) settleLost(ctx context.Context, todo []*job, why error) {
	s := f.s
	for _, j := range todo {
		if s.event(j) != eventRelease {
			j.s.Err = lostLock(s.source, j.row, why)
			continue
		}
		one := []*job{j}
		if err := s.settleOnce(ctx, one); err != nil {
			s.fail(one, err)
		} else {
			j.s.Err = nil
		}
	}
}
