package engine

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// advisoryLockForm holds rows by advisory locks of the database: a
// session's locks, on a connection that the rows of one claim have to themselves.
type advisoryLockForm struct {
	sqlq.AdvisoryLock
	transactional bool
}

func (f advisoryLockForm) check(_ *Table, source string) error { return checkLockName(f.Key, source) }

func (f advisoryLockForm) build(b *builder) {
	b.notLeased()
	b.tryLocks, b.claimMany = b.make("", b.server.TryLocks(b.l, b.l.lock(f.Key))), b.make("", b.server.ClaimMany(b.l))
	var all []string
	for n := range maxUnlocks {
		all = append(all, b.server.Unlock(b.l.d.Placeholder(n+1)))
		b.unlocks = append(b.unlocks, "SELECT "+strings.Join(all, ", "))
	}
	b.heldLocks = b.make("", b.server.HeldLocks())
}

func (f advisoryLockForm) rules(_ *Table, r settle.Registration) rules {
	own := rules{traits: settle.Traits{Settlers: r.Workers}, connections: r.Workers, unblocks: true} // one connection a claim
	if f.transactional {
		own.traits = settle.Traits{Receivers: r.Workers, Settlers: r.Workers, MaxReceive: 1}
	}
	return own
}

func (advisoryLockForm) open(ctx context.Context, s *session) (holder, error) {
	if err := s.detectSuppression(ctx); err != nil {
		return nil, err
	}
	f := &advisoryLock{pinnedSet: newPinnedSet(s, s.reg.Workers), held: make(map[any]int)}
	f.lost = f.forgetLocks
	f.lookout = s.lookOut(f.stillHas)
	return f, nil
}

// advisoryLock holds rows for a session. The claim takes
// the locks first and then counts the attempts of the rows that are still due, so
// a crash spends an attempt and frees the rows at once. Rows are settled on the connection that
// has their locks, so that a delivery whose lock is lost settles nothing.
type advisoryLock struct {
	*pinnedSet
	lookout *lookout

	mu   sync.Mutex  // guards held, and the dbLock of rows
	held map[any]int // the locks this session has
}

// A claim tries minTries candidates beside what it may take, and if all of them have
// locks that others hold, maxTries once, without those that somebody has.
const (
	minTries = 16
	maxTries = 4096
)

func (f *advisoryLock) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	pin, err := f.acquire(ctx)
	if err != nil {
		return nil, err
	}
	call, cancel := f.s.patient(ctx)
	defer cancel()
	over := Connected(call, pin.conn.Cancel)
	rows, err := f.lock(call, pin, n, in.now())
	over()
	switch {
	case errors.Is(err, errGivenBack):
		f.release(pin)
		return nil, err
	case err != nil:
		f.kill(pin, err) // it may have locks
		return nil, err
	}
	if len(rows) == 0 {
		f.release(pin)
		return nil, nil
	}
	if f.s.transactional {
		if pin.tx, err = pin.conn.Begin(call, f.s.handlerSettings()...); err != nil {
			for _, r := range rows { // which are not the connection's yet
				f.forgetLock(r)
			}
			f.kill(pin, err)
			return nil, errors.Join(err, f.s.unclaimed(call, rows))
		}
	}
	f.assign(pin, rows, time.Since(f.s.epoch))
	return rows, nil
}

// lock takes the locks of up to n rows that are due, and then the rows.
func (f *advisoryLock) lock(ctx context.Context, pin *pinned, n int, in scope) ([]*row, error) {
	s := f.s
	look := in.look(&s.floor, in.tryLocks)
	vs := s.values()
	vs.limit, vs.scan, vs.among = int64(n), int64(n+minTries), in.ids
	vs.held = f.heldList(nil)
	look.bind(&vs)
	ids, locks, err := f.tryLocks(ctx, pin, &vs, in)
	if err == nil && len(ids) == 0 {
		look.again()
		vs.scan = maxTries
		look.bind(&vs)
		var others []any
		if others, err = f.heldByAnybody(ctx, pin); err == nil {
			vs.held = f.heldList(others)
			ids, locks, err = f.tryLocks(ctx, pin, &vs, in)
		}
	}
	if err != nil || len(ids) == 0 {
		if err == nil {
			look.found(nil)
		}
		return nil, err
	}
	rows, err := f.claimLocked(ctx, pin, ids)
	if err != nil {
		if s.queue.db.Refuses(err) && f.unlockOthers(ctx, pin, nil, ids, locks) == nil {
			err = errors.Join(err, errGivenBack)
		}
		return nil, err
	}
	if len(rows) < len(ids) {
		if err := s.claims.checkUnclaimed(ctx, without(ids, rows)); err != nil {
			return nil, err
		}
		if err := f.unlockOthers(ctx, pin, rows, ids, locks); err != nil {
			return nil, err
		}
	}
	f.remember(rows, ids, locks)
	look.found(rows)
	return rows, nil
}

// tryLocks takes locks and returns the rows they are of.
func (f *advisoryLock) tryLocks(ctx context.Context, pin *pinned, vs *values, in scope) (ids, locks []any, err error) {
	text := in.tryLocks
	step := Step{SQL: text.sql, Args: text.args(vs), Walk: true, Rows: func(rows Rows) error {
		ids, locks = ids[:0], locks[:0]
		for rows.Next() {
			var id, lock any
			if err := rows.Scan(&id, &lock); err != nil {
				return err
			}
			ids, locks = append(ids, id), append(locks, lock)
		}
		return nil
	}}
	err = pin.conn.Batch(ctx, append(in.first, step))
	return ids, locks, err
}

// claimLocked counts the attempts of those rows that are still due, now that nobody
// else can take them, and returns them.
func (f *advisoryLock) claimLocked(ctx context.Context, pin *pinned, ids []any) (rows []*row, err error) {
	s := f.s
	vs := s.values()
	vs.lists = &lists{ids: s.queue.db.Dialect.List(ids)}
	step := s.claimStep(s.texts.claimMany, &vs, &rows, newScanner(s.layout))
	if err := pin.conn.Batch(ctx, []Step{step}); err != nil {
		return nil, err
	}
	rows = s.claims.marked(rows, func(r *row) bool { return s.layout.Has(RoleAttempt) && r.attempt < 2 })
	sortRows(rows)
	return rows, nil
}

// errGivenBack says that a claim was refused, and that its connection has none of the locks any more. If it may be the session that the
// server refuses, such as one that takes no writes, the connection is ended instead.
var errGivenBack = errors.New("advisory locks released")

// unlockOthers gives back the locks of rows that were not there any more.
func (f *advisoryLock) unlockOthers(ctx context.Context, pin *pinned, rows []*row, ids, locks []any) error {
	taken := make(map[any]bool, len(rows))
	for _, r := range rows {
		taken[mapKey(r.id)] = true
	}
	var others []any
	for i, id := range ids {
		if !taken[mapKey(id)] {
			others = append(others, locks[i])
		}
	}
	unlocked := 0
	if err := pin.conn.Batch(ctx, f.unlocks(others, &unlocked)); err != nil {
		return err
	}
	if unlocked < len(others) {
		return errNotLocked
	}
	return nil
}

// errNotLocked says that the connection did not have a lock that it took.
var errNotLocked = errors.New("advisory lock no longer held: a connection pooler shares this session, or other code released the lock")

// maxUnlocks is how many locks one statement gives back.
const maxUnlocks = 8

// unlocks gives locks back and counts in unlocked those that were there.
func (f *advisoryLock) unlocks(locks []any, unlocked *int) (steps []Step) {
	for some := range slices.Chunk(locks, maxUnlocks) {
		steps = append(steps, Step{SQL: f.s.texts.unlocks[len(some)-1], Args: some, Rows: func(rows Rows) error {
			held, dest := make([]*bool, len(some)), make([]any, len(some))
			for i := range dest {
				dest[i] = &held[i]
			}
			err := scanOne(rows, dest...)
			for _, h := range held {
				if h != nil && *h {
					*unlocked++
				}
			}
			return err
		}})
	}
	return steps
}

// remember notes the locks of rows, so that the next claims leave them out.
func (f *advisoryLock) remember(rows []*row, ids, locks []any) {
	byID := make(map[any]any, len(ids))
	for i, id := range ids {
		byID[mapKey(id)] = locks[i]
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range rows {
		r.dbLock = byID[mapKey(r.id)]
		f.held[r.dbLock]++
	}
}

// heldByAnybody returns the locks that anybody has now, so that a claim need not try their rows one
// by one; none if the database does not say.
func (f *advisoryLock) heldByAnybody(ctx context.Context, pin *pinned) (locks []any, err error) {
	text := f.s.texts.heldLocks
	if text == nil {
		return nil, nil
	}
	step := Step{SQL: text.sql, Rows: func(rows Rows) error {
		for rows.Next() {
			var lock any
			if err := rows.Scan(&lock); err != nil {
				return err
			}
			locks = append(locks, lock)
		}
		return nil
	}}
	return locks, Sequence(ctx, pin.conn, []Step{step})
}

// heldList returns those that this session has, and more, as a list.
func (f *advisoryLock) heldList(more []any) any {
	f.mu.Lock()
	all := make([]any, 0, len(f.held)+len(more))
	all = append(all, more...)
	for lock := range f.held {
		all = append(all, lock)
	}
	f.mu.Unlock()
	return f.s.queue.db.Dialect.List(all)
}

// ours is known once the connection has given back the lock that it had all the time.
func (f *advisoryLock) ours(r *row) bool { return r.pinned.kept }

// stillHas reports whether a row that is in work has its lock now. The connection of a handler's transaction cannot be asked.
func (f *advisoryLock) stillHas(r *row) bool {
	pin := r.pinned
	if !pin.tryLock() {
		return false
	}
	defer pin.unlock()
	if !f.s.transactional {
		f.ping(context.Background(), pin)
	}
	return pin.dead == nil
}

func (f *advisoryLock) close() {
	f.lookout.close()
	f.pinnedSet.close()
}

// forgetLocks has claims see the rows of a connection whose locks are gone.
func (f *advisoryLock) forgetLocks(pin *pinned) {
	f.pinnedSet.mu.Lock()
	rows := pin.rows
	f.pinnedSet.mu.Unlock()
	for _, r := range rows {
		f.forgetLock(r)
	}
}

// forgetLock forgets the lock of a row, once.
func (f *advisoryLock) forgetLock(r *row) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r.dbLock == nil {
		return
	}
	if f.held[r.dbLock]--; f.held[r.dbLock] <= 0 {
		delete(f.held, r.dbLock)
	}
	r.dbLock = nil
}

func (f *advisoryLock) freed(r *row) {
	f.forgetLock(r)
	if f.pinnedSet.freed(r) {
		r.pinned.token <- struct{}{} // somebody may be looking at the connection; nobody does for long
		f.release(r.pinned)
		r.pinned.unlock()
	}
}

// giveBack ends the connections of rows that were never settled, and with them
// their locks. What the claim wrote stays, so there is nothing else to do.
func (f *advisoryLock) giveBack(context.Context, []*row) error {
	f.killAll()
	return nil
}

var _ holder = (*advisoryLock)(nil)
