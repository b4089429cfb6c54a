package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// This file is about rows under a row lock whose settlement the database refuses. Their neighbours are settled in the
// transaction that has them all locked, and in it those that are refused are put off, so that nobody has them before that.
//
// Somebody may have the table locked for longer than there is time, and let rows be read and locked, as the building of an index does. Then a row cannot be
// put off either. It stays locked, and the runtime asks again, unless the server has found a deadlock: then he waits for our rows, and gets them. So a row
// stays only if a settlement has waited for as long as it may.

// refused settles what can be settled of rows that were refused together, and puts the others off. open says that the transaction still
// has them; else they are locked again, and those that somebody else has by then are lost.
func (f *rowLock) refused(ctx context.Context, pin *pinned, todo []*job, open bool, cause error) {
	s := f.s
	s.careful.Store(true)
	held, first := todo, cause
	if !open {
		var err error
		if held, err = f.relock(ctx, pin, todo); err != nil {
			pin.conn.Kill()
			f.fallen(ctx, pin, errors.Join(cause, err), todo)
			return
		}
		if len(held) == 0 {
			f.rollback(ctx, pin)
			return
		}
	}
	by := f.within(ctx, pin)
	if len(held) == 1 && !s.queue.db.Refuses(cause) { // such as a deadlock, which passes
		cause = by(held)
	}
	if cause != nil {
		s.settleApart(held, cause, by)
	}
	var good []*job
	for _, j := range held {
		switch err := j.s.Err; {
		case err == nil:
			good = append(good, j)
		case errors.Is(err, settle.ErrLeaseLost): // there was no such row any more
		case !s.queue.db.Answered(err):
			f.keep(ctx, pin, first, err, held)
			return
		default:
			told, failed := f.putOff(ctx, pin, j, err)
			if errors.Is(failed, errOver) || failed != nil && s.away(failed) && errors.Is(first, ErrWaited) {
				f.keep(ctx, pin, first, failed, held)
				return
			}
			j.s.Err = told
		}
	}
	if err := pin.tx.Commit(ctx, nil, nil); err != nil {
		f.broken(ctx, pin, err, held)
		return
	}
	pin.tx = nil
	f.forgetUncounted(good)
	f.release(pin)
}

// keep takes back what was settled of rows, because there is no end to be had for others of them. If the first try had to wait, they stay locked and are
// settled when the runtime asks again; else, or if the transaction is gone, they are lost.
func (f *rowLock) keep(ctx context.Context, pin *pinned, first, why error, todo []*job) {
	s := f.s
	back, cancel := afterwards(ctx)
	defer cancel()
	if !errors.Is(first, ErrWaited) || pin.tx.Batch(back, []Step{{SQL: s.texts.rollbackTo}}) != nil {
		f.broken(ctx, pin, why, todo)
		return
	}
	for _, j := range todo {
		s.quarantine.forget(j.row.id)
		if !isGone(j.s.Err) {
			s.fail([]*job{j}, first)
		}
	}
}

// within settles rows in the transaction that has them locked, behind a savepoint.
func (f *rowLock) within(ctx context.Context, pin *pinned) settleFunc {
	s := f.s
	return func(todo []*job) error {
		err := f.behind(ctx, pin, func() error {
			if err := pin.tx.Batch(ctx, f.countSteps(todo)); err != nil {
				return err
			}
			return s.patiently(ctx, func(ctx context.Context) error {
				if err := s.applyAll(ctx, pin.tx, todo); err != nil {
					return err
				}
				return s.lookNow(ctx, pin.tx)
			})
		})
		if err == nil {
			s.concludeOn(ctx, pin.tx, todo)
		}
		return err
	}
}

// behind does something in the transaction and takes it back if it fails.
func (f *rowLock) behind(ctx context.Context, pin *pinned, do func() error) error {
	err := pin.tx.Batch(ctx, []Step{{SQL: f.s.texts.attempt}})
	if err == nil {
		err = do()
	}
	if err != nil && pin.tx.Batch(ctx, []Step{{SQL: f.s.texts.undoAttempt}}) != nil {
		return fmt.Errorf("%w: %w", errOver, err)
	}
	return err
}

// putOff puts a row off in the transaction that has it locked, and returns what its delivery is told, and why the database did not take it.
func (f *rowLock) putOff(ctx context.Context, pin *pinned, j *job, why error) (told, failed error) {
	s := f.s
	return s.postpone(j.row, why, func(change *statement, vs *values) (done bool, err error) {
		err = f.behind(ctx, pin, func() error {
			return s.patiently(ctx, func(ctx context.Context) error {
				n, err := change.exec(ctx, pin.tx, vs)
				done = n > 0
				return err
			})
		})
		return done, err
	})
}

// settleAck makes an ack true in its handler's transaction. If that is refused, what the handler wrote is undone, and the message comes
// again later, at no cost in attempts; if the handler is at fault, its attempt counts.
func (f *rowLock) settleAck(ctx context.Context, pin *pinned, j *job) {
	if why := j.row.owed; why != nil {
		f.putOffUndone(ctx, pin, j, why)
		return
	}
	s, one := f.s, []*job{j}
	open, refused, err := s.ackTx(ctx, pin.tx, j, f.deferred)
	switch {
	case err == nil:
		f.committedNow(ctx, pin, one)
	case open && refused && pin.tx.Batch(ctx, []Step{{SQL: f.s.texts.rollbackTo}}) == nil:
		f.putOffUndone(ctx, pin, j, s.about(j, err))
	case refused && !open:
		pin.tx = nil
		j.s.Err = s.putOff(ctx, j.row, s.about(j, err))
		f.release(pin)
	case open && f.countUndone(ctx, pin, j) == nil:
		pin.tx = nil
		f.forgetUncounted(one)
		j.s.Err = lostLock(s.source, j.row, errors.Join(errCounted, err))
		f.release(pin)
	default:
		if open {
			err = errors.Join(err, pin.tx.Rollback(ctx))
		}
		if unknown(err) {
			pin.unsure = true
			pin.conn.Kill()
		}
		f.fallen(ctx, pin, errors.Join(err, errUndone), one)
	}
}

// putOffUndone puts a row off whose ack was refused and whose handler's writes are undone, and ends the transaction. If that has to wait for too long as
// well, the row stays locked, and its next settlement does it.
func (f *rowLock) putOffUndone(ctx context.Context, pin *pinned, j *job, why error) {
	s, one := f.s, []*job{j}
	told, failed := f.putOff(ctx, pin, j, why)
	if errors.Is(failed, ErrWaited) && !errors.Is(failed, errOver) {
		j.row.owed = why
		s.quarantine.forget(j.row.id)
		s.fail(one, failed)
		return
	}
	j.s.Err = told
	if err := pin.tx.Commit(ctx, nil, nil); err != nil {
		f.broken(ctx, pin, err, one)
		return
	}
	pin.tx = nil
	f.release(pin)
}
