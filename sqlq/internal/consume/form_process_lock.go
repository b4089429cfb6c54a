package consume

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// processLockForm holds rows with named locks in this process, for databases without advisory
// locks. Shared.Exclude keeps other processes from consuming the table.
type processLockForm struct{}

func (processLockForm) rules(*schema.Table, settle.Registration) rules {
	return rules{unblocks: true, joins: true}
}

func (processLockForm) open(ctx context.Context, s *session) (holder, error) {
	q := s.queue
	alone, err := s.shared.Exclude(ctx, q.DB.DB, q.Key.Schema, q.Key.Table)
	if err != nil {
		return nil, schema.ConfigErrorFrom(q.Name, "AdvisoryLock", "the locks are local to this process, which cannot get exclusive use of the table", "stop the other process, or use Lease, which supports several processes", err)
	}
	s.atEnd = append(s.atEnd, alone)
	s.watch(watches{held: func(context.Context, *row) bool { return true }})
	return &processLock{s: s}, nil
}

// processLock holds rows for a session.
type processLock struct{ s *session }

// A claim reads this many extra candidates, because several may share a lock.
const moreCandidates = 16

// claim finds due rows, acquires the free locks, and counts the attempts of the rows that are still
// due, all in one transaction.
func (a *processLock) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	s := a.s
	var rows []*row
	var kept []any // rows that the update left unchanged
	scan := schema.NewScanner(s.layout)
	err := s.run.run(ctx, func(ex driver.Execer) error {
		a.unlock(rows) // left by a failed try
		rows = rows[:0]
		kept = nil
		ids, names, err := a.candidates(ex, n, in)
		if err != nil {
			return err
		}
		vs := s.values()
		for i := 0; i < len(ids) && len(rows) < n; i++ {
			name := lockName{s.queue.Key.Schema, s.queue.Key.Table, names[i]}
			if !s.shared.locks.acquire(name) {
				continue
			}
			had := len(rows)
			vs.ID = ids[i]
			rows, err = s.query(ex, s.stmts.ClaimOne, &vs, rows, scan)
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
	s.track(rows, s.now())
	for _, id := range kept {
		s.claims.skipRow(ctx, id, errClaimSuppressed, false)
	}
	return rows, nil
}

// candidates returns the ids of rows that are due and the names of their locks.
func (a *processLock) candidates(ex driver.Execer, n int, in scope) (ids []any, names []string, err error) {
	s := a.s
	held, err := json.Marshal(s.shared.locks.of(s.queue.Key.Schema, s.queue.Key.Table))
	if err != nil {
		return nil, nil, fmt.Errorf("encoding the held lock names: %w", err)
	}
	vs := s.values()
	vs.Limit = int64(n + moreCandidates)
	vs.Held = string(held)
	vs.Among = in.ids
	st := in.Candidates
	rows, err := ex.Query(context.Background(), st.SQL, st.Args(&vs)...)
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
		ids = append(ids, id)
		names = append(names, name)
	}
	err = rows.Err()
	closed := rows.Close()
	if err == nil {
		err = closed
	}
	return ids, names, err
}

func (a *processLock) unlock(rows []*row) {
	for _, r := range rows {
		a.freed(r)
	}
}

func (a *processLock) freed(r *row) {
	l := a.s.queue.Key
	a.s.shared.locks.free(lockName{l.Schema, l.Table, r.processLock})
}

// ours is always true, because a process lock cannot be lost.
func (a *processLock) ours(*row) bool { return true }

func (a *processLock) settle(ctx context.Context, jobs []job) {
	a.s.settleTogether(ctx, jobs)
	a.s.deferRejected(ctx, pointers(jobs)) // let other rows with the same lock name run
}

func (a *processLock) abandon(ctx context.Context, left []*row) error {
	return a.s.freeAll(ctx, left)
}

var _ holder = (*processLock)(nil)

// locks is the set of advisory locks held within this process.
type locks struct {
	mu   sync.Mutex // guards held
	held map[lockName]struct{}
}

type lockName struct{ schema, table, name string }

// acquire takes a lock if it is free.
func (l *locks) acquire(name lockName) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, taken := l.held[name]; taken {
		return false
	}
	if l.held == nil {
		l.held = make(map[lockName]struct{})
	}
	l.held[name] = struct{}{}
	return true
}

func (l *locks) free(name lockName) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.held, name)
}

// of returns the names of the locks that are held on a table.
func (l *locks) of(schema, table string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := make([]string, 0, len(l.held))
	for n := range l.held {
		if n.schema == schema && n.table == table {
			all = append(all, n.name)
		}
	}
	return all
}
