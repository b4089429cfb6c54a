package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// processLockForm holds a row by a lock with a name that lives in this process: the database has none. Nobody else may work on
// the table; Shared.Exclude sees to that.
type processLockForm struct{ sqlq.AdvisoryLock }

func (f processLockForm) check(_ *Table, source string) error { return checkLockName(f.Key, source) }

func (f processLockForm) build(b *builder) {
	b.notLeased()
	b.candidates, b.claimOne = b.make("", b.l.d.Candidates(b.l, b.l.lock(f.Key))), b.make("", b.l.d.ClaimOne(b.l))
}

func (processLockForm) rules(*Table, settle.Registration) rules {
	return rules{unblocks: true, joins: true}
}

func (processLockForm) open(ctx context.Context, s *session) (holder, error) {
	q := s.queue
	alone, err := s.shared.Exclude(ctx, q.db.DB, q.key.schema, q.key.table)
	if err != nil {
		return nil, refuseBecause(q.name, "AdvisoryLock", "the locks are local to this process, which cannot get exclusive use of the table", "stop the other process, or use Lease, which supports several processes", err)
	}
	s.atEnd = append(s.atEnd, alone)
	a := &processLock{s: s}
	a.lookout = s.lookOut(a.ours)
	return a, nil
}

// processLock holds rows for a session.
type processLock struct {
	s       *session
	lookout *lookout
}

// A claim looks at so many rows more than it may take, in the hope that not all
// have the same lock.
const moreCandidates = 16

// claim finds rows that are due, takes the locks that are free, and counts the
// attempt of those rows if they are still due. All of it is one transaction.
func (a *processLock) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	s := a.s
	var rows []*row
	var kept []any // what stayed as it was
	scan := newScanner(s.layout)
	err := s.run.run(ctx, func(ex Execer) error {
		a.unlock(rows) // of a run that failed
		rows, kept = rows[:0], nil
		ids, names, err := a.candidates(ex, n, in)
		if err != nil {
			return err
		}
		vs := s.values()
		for i := 0; i < len(ids) && len(rows) < n; i++ {
			name := lockName{s.queue.key.schema, s.queue.key.table, names[i]}
			if !s.shared.locks.acquire(name) {
				continue
			}
			had := len(rows)
			vs.id = ids[i]
			rows, err = s.query(ex, s.texts.claimOne, &vs, rows, scan)
			if len(rows) == had {
				s.shared.locks.free(name)
				kept = append(kept, ids[i])
			} else {
				rows[had].processLock = names[i]
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		a.unlock(rows)
		return nil, err
	}
	s.work.add(rows, time.Since(s.epoch))
	for _, id := range kept {
		s.claims.stepOver(ctx, id, errKept, false)
	}
	return rows, nil
}

// candidates returns the ids of rows that are due and the names of their locks.
func (a *processLock) candidates(ex Execer, n int, in scope) (ids []any, names []string, err error) {
	s := a.s
	held, err := json.Marshal(s.shared.locks.of(s.queue.key.schema, s.queue.key.table))
	if err != nil {
		return nil, nil, fmt.Errorf("encoding the held lock names: %w", err)
	}
	vs := s.values()
	vs.limit, vs.held, vs.among = int64(n+moreCandidates), string(held), in.ids
	st := in.candidates
	rows, err := ex.Query(context.Background(), st.sql, st.args(&vs)...)
	if err != nil {
		return nil, nil, err
	}
	for rows.Next() {
		var id any
		var name string
		if err := rows.Scan(&id, &name); err != nil {
			_ = rows.Close()
			return nil, nil, err
		}
		ids, names = append(ids, id), append(names, name)
	}
	err = rows.Err()
	if closed := rows.Close(); err == nil {
		err = closed
	}
	return ids, names, err
}

// query runs a claim and collects its rows. It is not under a context, see [session.bound].
func (s *core) query(ex Execer, st *statement, vs *values, into []*row, scan *scanner) ([]*row, error) {
	rows, err := ex.Query(context.Background(), st.sql, st.args(vs)...)
	if err != nil {
		return into, err
	}
	return s.collect(into, rows, scan)
}

func (a *processLock) unlock(rows []*row) {
	for _, r := range rows {
		a.freed(r)
	}
}

func (a *processLock) freed(r *row) {
	l := a.s.queue.key
	a.s.shared.locks.free(lockName{l.schema, l.table, r.processLock})
}

// ours is always true: what this session has locked nobody else takes.
func (a *processLock) ours(*row) bool { return true }

func (a *processLock) settle(ctx context.Context, jobs []job) {
	a.s.settleTogether(ctx, jobs)
	a.s.putOffRefused(ctx, refs(jobs)) // so that others of the same name have their turn
}

func (a *processLock) giveBack(ctx context.Context, left []*row) error {
	return a.s.freeAll(ctx, left)
}

func (a *processLock) close() { a.lookout.close() }

var _ holder = (*processLock)(nil)
