package consume

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// advisoryLockForm holds rows with session-level advisory locks. The rows of one claim share a
// dedicated connection.
type advisoryLockForm struct {
	transactional bool
}

func (f advisoryLockForm) rules(_ *schema.Table, r settle.Registration) rules {
	own := rules{traits: settle.Traits{Settlers: r.Workers}, connections: r.Workers, unblocks: true} // one connection per claim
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
	s.watch(watches{connections: !s.transactional, held: f.stillHas})
	return f, nil
}

// advisoryLock holds a session's rows. A claim takes the locks and then counts the attempts of the
// rows that are still due, so a crash uses an attempt and frees the rows immediately. Rows are
// settled on the connection that holds their locks, so a delivery that lost its lock cannot settle.
type advisoryLock struct {
	*pinnedSet

	mu   sync.Mutex  // guards held, and the dbLock of rows
	held map[any]int // the locks that this session holds
}

// A claim tries minTries extra candidates. If other consumers hold all their locks, it tries
// maxTries once, excluding locks known to be held.
const (
	minTries = 16
	maxTries = 4096
)

func (f *advisoryLock) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	pin, err := f.acquire(ctx)
	if err != nil {
		return nil, err
	}
	call, cancel := f.s.callContext(ctx)
	defer cancel()
	over := driver.Connected(call, pin.conn.Cancel)
	rows, err := f.lock(call, pin, n, in.now())
	over()
	switch {
	case errors.Is(err, errLocksReleased):
		f.release(pin)
		return nil, err
	case err != nil:
		f.kill(pin, err) // it may hold locks
		return nil, err
	}
	if len(rows) == 0 {
		f.release(pin)
		return nil, nil
	}
	if f.s.transactional {
		if pin.tx, err = pin.conn.Begin(call, f.s.handlerSettings()...); err != nil {
			for _, r := range rows { // not yet attached to the connection
				f.forgetLock(r)
			}
			f.kill(pin, err)
			return nil, errors.Join(err, f.s.releaseClaimed(call, rows))
		}
	}
	f.assign(pin, rows, f.s.now())
	return rows, nil
}

// lock acquires the locks of up to n due rows and then claims the rows.
func (f *advisoryLock) lock(ctx context.Context, pin *pinned, n int, in scope) ([]*row, error) {
	s := f.s
	var wait []driver.Step // it must share the transaction that counts the attempt
	if last := len(in.first) - 1; in.waiting != nil {
		in.first, wait = in.first[:last:last], in.first[last:]
	}
	look := in.scan(&s.cursor, in.TryLocks)
	vs := s.values()
	vs.Limit = int64(n)
	vs.Scan = int64(n + minTries)
	vs.Among = in.ids
	vs.Held = f.heldList(nil)
	look.bind(&vs)
	ids, locks, err := f.tryLocks(ctx, pin, &vs, in)
	if err == nil && len(ids) == 0 {
		look.again()
		vs.Scan = maxTries
		look.bind(&vs)
		var others []any
		if others, err = f.heldByAnybody(ctx, pin); err == nil {
			vs.Held = f.heldList(others)
			ids, locks, err = f.tryLocks(ctx, pin, &vs, in)
		}
	}
	if err != nil || len(ids) == 0 {
		if err == nil {
			look.found(nil)
		}
		return nil, err
	}
	rows, err := f.claimLocked(ctx, pin, ids, wait)
	if err != nil {
		if s.queue.DB.Refuses(err) && f.unlockOthers(ctx, pin, nil, ids, locks) == nil {
			err = errors.Join(err, errLocksReleased)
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
		s.cursor.wantFullScan() // claims have passed the other rows of those locks, and no settlement will rewind
	}
	f.remember(rows, ids, locks)
	look.found(rows)
	return rows, nil
}

// tryLocks acquires locks and returns the rows that they belong to.
func (f *advisoryLock) tryLocks(ctx context.Context, pin *pinned, vs *schema.Values, in scope) (ids, locks []any, err error) {
	text := in.TryLocks
	step := driver.Step{SQL: text.SQL, Args: text.Args(vs), Walk: true, Rows: func(rows driver.Rows) error {
		ids = ids[:0]
		locks = locks[:0]
		for rows.Next() {
			var id, lock any
			if err := rows.Scan(&id, &lock); err != nil {
				return err
			}
			ids = append(ids, id)
			locks = append(locks, lock)
		}
		return nil
	}}
	err = pin.conn.Batch(ctx, append(in.first, step))
	return ids, locks, err
}

// claimLocked counts the attempts of the locked rows that are still due, and returns them. The steps in first
// precede that.
func (f *advisoryLock) claimLocked(ctx context.Context, pin *pinned, ids []any, first []driver.Step) (rows []*row, err error) {
	s := f.s
	vs := s.values()
	vs.Lists = &schema.RowLists{IDs: s.queue.DB.Dialect.List(ids)}
	step := s.claimStep(s.stmts.ClaimMany, &vs, &rows, schema.NewScanner(s.layout))
	if err := pin.conn.Batch(ctx, append(first, step)); err != nil {
		return nil, err
	}
	rows = s.claims.marked(rows, func(r *row) bool { return s.layout.Has(schema.RoleAttempt) && r.flight.Fence().Attempt < 2 })
	sortRows(rows)
	return rows, nil
}

// errLocksReleased reports that a claim was rejected and its connection released all locks. If the
// server may be rejecting the session itself, such as a read-only one, the connection is closed
// instead.
var errLocksReleased = errors.New("advisory locks released")

// unlockOthers releases the locks of rows that no longer exist.
func (f *advisoryLock) unlockOthers(ctx context.Context, pin *pinned, rows []*row, ids, locks []any) error {
	taken := make(map[any]bool, len(rows))
	for _, r := range rows {
		taken[schema.MapKey(r.id)] = true
	}
	var others []any
	for i, id := range ids {
		if !taken[schema.MapKey(id)] {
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

// errNotLocked reports that the connection no longer held a lock that it had acquired.
var errNotLocked = errors.New("advisory lock no longer held: a connection pooler shares this session, or other code released the lock")

// unlocks releases locks, and counts in unlocked those that were held.
func (f *advisoryLock) unlocks(locks []any, unlocked *int) (steps []driver.Step) {
	for some := range slices.Chunk(locks, schema.MaxUnlocks) {
		steps = append(steps, driver.Step{SQL: f.s.stmts.Unlocks[len(some)-1], Args: some, Rows: func(rows driver.Rows) error {
			held := make([]*bool, len(some))
			dest := make([]any, len(some))
			for i := range dest {
				dest[i] = &held[i]
			}
			err := driver.ScanOne(rows, dest...)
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

// remember records the rows' locks so that later claims exclude them.
func (f *advisoryLock) remember(rows []*row, ids, locks []any) {
	byID := make(map[any]any, len(ids))
	for i, id := range ids {
		byID[schema.MapKey(id)] = locks[i]
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, r := range rows {
		r.dbLock = byID[schema.MapKey(r.id)]
		f.held[r.dbLock]++
	}
}

// heldByAnybody returns the locks held by any session, so that a claim can exclude their rows. It
// returns nothing if the database does not expose them.
func (f *advisoryLock) heldByAnybody(ctx context.Context, pin *pinned) (locks []any, err error) {
	text := f.s.stmts.HeldLocks
	if text == nil {
		return nil, nil
	}
	step := driver.Step{SQL: text.SQL, Rows: func(rows driver.Rows) error {
		for rows.Next() {
			var lock any
			if err := rows.Scan(&lock); err != nil {
				return err
			}
			locks = append(locks, lock)
		}
		return nil
	}}
	return locks, driver.Sequence(ctx, pin.conn, []driver.Step{step})
}

// heldList returns this session's locks and the given ones as a list.
func (f *advisoryLock) heldList(more []any) any {
	f.mu.Lock()
	all := make([]any, 0, len(f.held)+len(more))
	all = append(all, more...)
	for lock := range f.held {
		all = append(all, lock)
	}
	f.mu.Unlock()
	return f.s.queue.DB.Dialect.List(all)
}

// ours is true only after the connection has released a lock that it held throughout.
func (f *advisoryLock) ours(r *row) bool { return r.pinned.kept }

// stillHas reports whether an in-flight row still has its lock. A connection in a handler
// transaction cannot be queried.
//
// It waits for a busy connection. The periodic ping starts with the poll for cancellations, so it could
// otherwise hide a cancellation from every poll.
func (f *advisoryLock) stillHas(ctx context.Context, r *row) bool {
	ctx, cancel := context.WithTimeout(ctx, watchEvery)
	defer cancel()
	pin := r.pinned
	if pin.lock(ctx) != nil {
		return false // the next poll tries again
	}
	defer pin.unlock()
	if !f.s.transactional {
		f.ping(ctx, pin)
	}
	return pin.dead == nil
}

// forgetLocks makes the rows of a connection that lost its locks visible to claims.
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
		r.pinned.token <- struct{}{} // another goroutine may briefly hold the connection
		f.release(r.pinned)
		r.pinned.unlock()
	}
}

// abandon has nothing to do: the locks ended with their connections, and the claim has counted the
// attempts.
func (f *advisoryLock) abandon(context.Context, []*row) error { return nil }

var _ holder = (*advisoryLock)(nil)

func (f *advisoryLock) settle(ctx context.Context, jobs []job) {
	for _, group := range byConnection(jobs) {
		f.settlePinned(ctx, group[0].row.pinned, group)
	}
}

// settlePinned settles rows on the connection that holds their locks, and releases the locks.
func (f *advisoryLock) settlePinned(ctx context.Context, pin *pinned, todo []*job) {
	if !pin.reclaim() { // the handler was still using it, so the connection and its locks are gone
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

// settleOn is settlePinned for a caller that owns the connection. Rows whose settlement is rejected
// are deferred and unlocked.
func (f *advisoryLock) settleOn(ctx context.Context, pin *pinned, todo []*job) {
	s := f.s
	if pin.dead != nil {
		f.settleDead(ctx, pin, todo)
		return
	}
	if s.transactional && s.event(todo[0]) == schema.EventAck {
		f.settleAck(ctx, pin, todo[0])
		return
	}
	by := func(part []*job) error {
		return s.withDeadlineShare(ctx, func(ctx context.Context) error { return f.settleTogether(ctx, pin, part) })
	}
	err := by(todo)
	if err != nil && len(todo) == 1 && s.queue.DB.Answered(err) && !s.queue.DB.Refuses(err) { // the error may be transient, such as a deadlock
		err = by(todo)
	}
	if err != nil {
		s.settleBisecting(todo, s.failedSettlement(todo, err), by)
	}
	var lost []*job
	for _, j := range todo {
		switch err := j.s.Err; {
		case err == nil, isGone(err):
		case s.queue.DB.Answered(err):
			f.deferRow(ctx, pin, j, err)
		case ctx.Err() != nil && !driver.IsUnsure(err) && f.lives(ctx, pin): // out of time; the runtime retries
		default:
			lost = append(lost, j)
			pin.unsure = pin.unsure || driver.IsUnsure(err)
			if pin.dead == nil {
				f.lose(pin, err)
			}
		}
	}
	if len(lost) > 0 {
		f.settleDead(ctx, pin, lost)
	}
}

// settleTogether settles rows in one transaction on the connection that holds their locks, and
// releases the locks.
func (f *advisoryLock) settleTogether(ctx context.Context, pin *pinned, todo []*job) error {
	if pin.dead != nil {
		return fmt.Errorf("advisory lock lost: %w", pin.dead)
	}
	unlocked := 0
	err := f.commit(ctx, pin, todo, &unlocked)
	if err != nil && !errors.As(err, new(*driver.AfterError)) {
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

// unlocked closes a connection that did not hold all the locks it was to release.
func (f *advisoryLock) unlocked(pin *pinned, all bool, err error) {
	if all {
		return
	}
	err = errors.Join(errNotLocked, err)
	f.s.reg.Logger.Warn("advisory unlock failed; closing the connection", "error", err)
	f.lose(pin, err)
}

// lives reports whether a connection still holds its locks.
func (f *advisoryLock) lives(ctx context.Context, pin *pinned) bool {
	f.ping(ctx, pin)
	return pin.dead == nil
}

// deferRow defers a row before it releases the lock, so that nobody claims the row in between. If
// the server accepts no writes, for example while the table is locked, the row stays locked and the
// runtime retries.
func (f *advisoryLock) deferRow(ctx context.Context, pin *pinned, j *job, why error) {
	s := f.s
	r := j.row
	undone := s.transactional && s.event(j) == schema.EventAck // the handler's writes
	var told error
	failed := s.withDeadlineShare(ctx, func(ctx context.Context) (err error) {
		told, err = s.tryDeferRow(ctx, s.run.run, r, why)
		return err
	})
	j.owed = nil
	j.s.Err = told
	if j.unlocked || pin.dead != nil {
		return // released by the commit that changed nothing
	}
	if failed != nil && s.classify(failed).Kind == schema.Away {
		if undone {
			j.owed = why
		}
		s.quarantine.forget(r.id)
		s.fail([]*job{j}, failed)
		return
	}
	ctx, cancel := cleanupContext(ctx)
	defer cancel()
	unlocked := 0
	err := pin.conn.Batch(ctx, f.unlocks(f.locksOf(j), &unlocked))
	f.unlocked(pin, unlocked == 1, err)
}

// settleAck applies an ack in the handler's transaction. If the ack is rejected, the handler's
// writes are rolled back and the message is redelivered later without using an attempt.
func (f *advisoryLock) settleAck(ctx context.Context, pin *pinned, j *job) {
	if why := j.owed; why != nil {
		f.deferRow(ctx, pin, j, why)
		return
	}
	s := f.s
	one := []*job{j}
	tx := pin.tx
	unlocked := 0
	pin.tx = nil
	open, refused, err := s.ackTx(ctx, tx, j, false, f.unlocks(f.locksOf(j), &unlocked)...)
	if open {
		if broken := tx.Rollback(ctx); broken != nil {
			refused = false
			err = errors.Join(err, broken)
		}
	}
	switch {
	case err == nil, errors.As(err, new(*driver.AfterError)):
		s.conclude(ctx, one)
		f.unlocked(pin, unlocked == 1, err)
	case refused:
		f.deferRow(ctx, pin, j, s.wrapError(j, err))
	case errors.Is(err, errUntouched) && f.settleGone(ctx, pin, j):
	default: // the handler's writes are rolled back, so the message must be redelivered
		pin.unsure = driver.IsUnsure(err)
		f.lose(pin, errors.Join(errUndone, err, s.backOff(ctx, pin.conn, j.row, err)))
		f.settleDead(ctx, pin, one)
	}
}

// settleGone releases the lock of a row that has left the queue. It returns false and does nothing
// if the row exists.
func (f *advisoryLock) settleGone(ctx context.Context, pin *pinned, j *job) bool {
	gone, err := f.s.rowGone(ctx, j.row)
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

// lose closes a connection, which releases all its locks.
func (f *advisoryLock) lose(pin *pinned, why error) {
	f.kill(pin, why)
	f.notifyLost(pin, why)
}

// commit applies the verdicts in a transaction and then releases the locks. It first rolls back the
// handler's writes.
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

// settleDead determines the outcome of rows whose connection was lost.
func (f *advisoryLock) settleDead(ctx context.Context, pin *pinned, todo []*job) {
	if !pin.unsure {
		f.settleLost(ctx, todo, pin.dead)
		return
	}
	s := f.s
	// The server may still be running the connection's last statements.
	var mark sql.NullString
	mark.String = pin.conn.Name()
	mark.Valid = mark.String != ""
	if known, err := f.ended(ctx, mark); err != nil || known == nil && mark.Valid && s.stmts.Committed != nil && f.mayLast(ctx, todo[0]) {
		s.fail(todo, fmt.Errorf("commit outcome not yet known: %w", errors.Join(pin.dead, err)))
		return
	}
	for _, j := range todo {
		switch gone, err := s.rowGone(ctx, j.row); {
		case err != nil:
			s.fail([]*job{j}, fmt.Errorf("commit outcome not yet known: %w", errors.Join(pin.dead, err)))
		case gone:
			j.s.Err = nil
		default:
			f.settleLost(ctx, []*job{j}, pin.dead)
		}
	}
}

// settleLost reports rows whose locks were lost. It refunds the attempts of released and
// snoozed rows, unless another consumer has them.
func (f *advisoryLock) settleLost(ctx context.Context, todo []*job, why error) {
	s := f.s
	for _, j := range todo {
		if !s.event(j).Refunds() {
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
