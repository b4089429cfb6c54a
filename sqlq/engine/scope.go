package engine

import (
	"context"
	"slices"
	"sync"
	"time"
)

// scope is which rows a claim looks at: all that are due; those without a few that the database refuses to have claimed; or
// a few alone. Each has statements of its own, so that the usual ones, and what they cost, stay as they are.
type scope struct {
	*texts
	ids   any    // the list :among; nil if no statement names it
	alone bool   // the rows of the list, wherever they stand
	first []Step // what goes before a claim in its transaction
	anew  func() scope
}

// now is the scope for a claim that had to wait for a connection or for its turn: rows may have been put off meanwhile.
func (in scope) now() scope {
	if in.anew == nil {
		return in
	}
	return in.anew()
}

// look begins a claim by the statement. One of a few rows does without the floor.
func (in *scope) look(f *floor, st *statement) look {
	if in.alone {
		return look{}
	}
	return f.look(st)
}

// ways are the statements by which claims find rows. They may name an index, which can become another.
type ways struct {
	layout       *Layout
	usual        *texts
	around, only func() (*texts, error) // those without the rows of a list, and of those rows alone
}

// goBy has claims find rows by the statements t of a layout.
func (s *claims) goBy(l *Layout, t *texts) {
	s.ways.Store(&ways{layout: l, usual: t, around: s.narrowed(l, false), only: s.narrowed(l, true)})
}

// narrowed makes the statements of claims that look at the rows of the list :among alone, or at all others. It is called once for each.
func (s *claims) narrowed(of *Layout, only bool) func() (*texts, error) {
	return sync.OnceValues(func() (*texts, error) {
		l := *of
		l.among = l.Among("t")
		if only {
			l.Index.Claim = l.Column(RoleID).Index // a few ids are found sooner by that
		} else {
			l.among = "NOT (" + l.among + ")"
		}
		return build(&l, formOf(l.Form, l.d, s.transactional), s.reg.Batch, s.source)
	})
}

// scope is what claims look at now. A row that is in work here is not claimed anew when its lease could not be renewed, such as while the database was away:
// its handler may have succeeded, and its settlement goes yet if nobody else has taken the row.
func (s *claims) scope() scope {
	aside := s.quarantine.excluded()
	if span := s.layout.lease(); span > 0 {
		aside = append(aside, s.work.stale(time.Since(s.epoch)-span*3/4)...) // a claim may take a while to get there
	}
	by := s.ways.Load()
	if len(aside) > 0 {
		if t, err := by.around(); err == nil {
			return scope{texts: t, ids: s.queue.db.Dialect.List(aside), anew: s.current}
		}
	}
	return scope{texts: by.usual, anew: s.current}
}

// these is a scope of a few rows.
func (s *claims) these(ids []any) (scope, error) {
	t, err := s.ways.Load().only()
	in := scope{texts: t, ids: s.queue.db.Dialect.List(ids), alone: true}
	in.first = slices.Clip(s.queue.db.Dialect.HandlerSettings()) // a connection that is set for claims would walk over all rows for these
	return in, err
}

// peek returns the ids of up to n rows in a scope that a claim would look at; with hold, of those that nobody has locked.
func (s *claims) peek(ctx context.Context, in scope, n int, hold bool) (ids []any, err error) {
	all := in.peek
	if hold {
		all = in.hold
	}
	for _, st := range all {
		vs := s.values()
		vs.limit, vs.scan, vs.among = int64(n), int64(64+4*n), in.ids
		err = s.run.batch(ctx, func() []Step {
			return append(in.first, Step{SQL: st.sql, Args: st.args(&vs), Walk: !in.alone, Rows: func(rows Rows) error {
				ids = ids[:0]
				for rows.Next() {
					var id any
					if err := rows.Scan(&id); err != nil {
						return err
					}
					ids = append(ids, id)
				}
				return nil
			}})
		})
		if err != nil || len(ids) > 0 {
			break
		}
	}
	return ids, err
}
