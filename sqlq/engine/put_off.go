package engine

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
)

// This file puts rows off that the database refuses something for: where they lie, by their time columns alone, which a constraint
// or trigger on what was refused lets pass more often than not. The pause grows from one time to the next.

// refusal is the error of what the database refuses for one row.
func (s *core) refusal(why error) *settle.RefusedError {
	var known *settle.RefusedError
	if errors.As(why, &known) {
		again := *known
		return &again
	}
	_, reason := s.queue.db.answer(why)
	if reason == "" {
		reason = "the database"
	}
	return &settle.RefusedError{Reason: reason, Err: why}
}

// putOff puts a delivery's row off whose settlement the database refuses for the reason why, and returns what its delivery is told: a
// [*settle.RefusedError] with PutOff, or that the row is another's by now. The attempt is given back if the database takes that. Nobody
// holds the row any more afterwards: what held it (a lock, a transaction) has to be gone before, a lease need not.
func (s *settler) putOff(ctx context.Context, r *row, why error) error {
	return s.putOffBy(ctx, s.run.run, r, why)
}

func (s *settler) putOffBy(ctx context.Context, run Run, r *row, why error) error {
	told, _ := s.tryPutOff(ctx, run, r, why)
	return told
}

// tryPutOff is putOffBy for who can do it again: failed is why the database did not take it.
func (s *settler) tryPutOff(ctx context.Context, run Run, r *row, why error) (told, failed error) {
	kept := true
	told, failed = s.postpone(r, why, func(st *statement, vs *values) (done bool, err error) {
		err = run(ctx, func(ex Execer) (err error) {
			done = false
			if s.texts.relock != nil {
				if kept, err = finds(s.bound(ctx), ex, s.texts.relock, vs); err != nil || !kept {
					return err
				}
			}
			n, err := st.exec(s.bound(ctx), ex, vs)
			done = n > 0
			return err
		})
		return done || !kept, err
	})
	if !kept && !errors.Is(why, errSwallowed) { // a suppressed settlement is why another worker has the row
		s.quarantine.forget(r.id)
		return lostRow(s.source, r.id), nil
	}
	return told, failed
}

// postpone puts a row off by the first statement that the database takes, which by runs, and returns what its delivery is told. If the
// database takes none, failed is why, and this process steps over the row.
func (s *settler) postpone(r *row, why error, by func(*statement, *values) (done bool, err error)) (told, failed error) {
	refused := s.refusal(why)
	refused.PutOff = true
	began, pause := time.Now(), s.quarantine.pause(r.id)
	vs := s.valuesOf(r)
	vs.delay = micros(pause)
	done := false
	for _, st := range s.texts.putOff {
		var ok bool
		ok, failed = by(st, &vs)
		if done = ok && failed == nil; done || errors.Is(failed, errOver) || failed != nil && s.away(failed) {
			break // with less it would go no better, or cost an attempt if the server is back just now
		}
	}
	s.hide(r.id, began, pause, !done || !s.layout.timed())
	return refused, failed
}

// away reports whether an error says that the server takes this from nobody now.
func (s *core) away(err error) bool {
	answer, _ := s.queue.db.answer(err)
	return answer == Away
}

// hide notes that a row was put off, and tells if there are too many of them.
func (s *core) hide(id any, began time.Time, pause time.Duration, hidden bool) {
	if s.quarantine.putOff(id, began, pause, hidden, s.reg.MaxParked) {
		s.reg.Notify(settle.Notice{Kind: settle.NoticeParkedFull})
	}
}

// finds reports whether a query has a row.
func finds(ctx context.Context, ex Execer, st *statement, vs *values) (found bool, err error) {
	rows, err := ex.Query(ctx, st.sql, st.args(vs)...)
	if err != nil {
		return false, err
	}
	found = rows.Next()
	return found, errors.Join(rows.Err(), rows.Close())
}

// timed reports whether the table has a column that keeps a row from claims for a time.
func (l *Layout) timed() bool { return l.Has(RoleRetryAfter) || l.Has(RoleLockedUntil) }

// postponed is the change that puts a row off; back gives its attempt back as well, or alone if no column keeps the row from
// claims. It returns false if the table has no column for that.
func (l *Layout) postponed(back bool) (c Change, ok bool) {
	later := func(r Role) { c.Set = append(c.Set, l.Q(r)+" = "+l.d.Later(l.Column(r), ":delay")) }
	switch {
	case l.FIFO, !l.Has(RoleRetryAfter) && l.Has(RoleLockedUntil):
		later(RoleLockedUntil) // so the rest of its line waits behind it
	case l.Has(RoleRetryAfter):
		later(RoleRetryAfter)
		if l.Has(RoleLockedUntil) {
			c.Set = append(c.Set, l.Q(RoleLockedUntil)+" = NULL")
		}
	case !back:
		return c, false
	}
	if back {
		if !l.Has(RoleAttempt) || l.Locked() {
			return c, false // there is nothing to give back
		}
		c.Set = append(c.Set, l.Q(RoleAttempt)+" = :attempt - 1")
	}
	return c, true
}
