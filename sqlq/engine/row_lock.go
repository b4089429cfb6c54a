package engine

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle"
)

// rowLockForm holds rows by the database's own locks on them, in a transaction that is open as long as they are in work.
type rowLockForm struct{}

func (rowLockForm) check(*Table, string) error { return nil }

func (rowLockForm) build(b *builder) {
	b.notLeased()
	if b.server == nil { // which its dialect refuses
		return
	}
	l := b.l
	b.claim, b.claimFull = b.make("", b.server.LockRows(l, ":limit")), b.make("", b.server.LockRows(l, strconv.Itoa(b.batch)))
	b.relock, b.count = b.make("", b.server.Relock(l)), b.make("", b.server.Count(l))
	if l.Has(RoleAttempt) {
		b.countHeld = b.make("", l.update(l.next()))
	}
	b.savepoint, b.rollbackTo, _ = b.server.Savepoint("settle_handler")
	b.attempt, b.undoAttempt, _ = b.server.Savepoint("settle_attempt")
}

func (rowLockForm) rules(_ *Table, r settle.Registration) rules {
	return rules{
		traits:      settle.Traits{Receivers: r.Workers, Settlers: r.Workers, MaxReceive: r.Batch, Whole: true}, // one transaction a claim
		connections: r.Workers,
	}
}

func (rowLockForm) open(ctx context.Context, s *session) (holder, error) {
	server, ok := s.queue.db.Dialect.(Server)
	if !ok {
		return nil, refuse(s.source, "Form", "this database does not support RowLock", "use Lease")
	}
	if err := s.detectSuppression(ctx); err != nil {
		return nil, err
	}
	f := &rowLock{one: s.transactional}
	var err error
	switch {
	case f.one:
		f.deferred, err = server.Defers(ctx, s.queue.db.DB)
	case s.reg.Batch == 1: // no row has a neighbour
	case len(s.layout.Statements.Ack) > 0 || len(s.layout.Events) > 0: // the user's SQL may do anything
		f.guarded = true
	default:
		f.guarded, err = server.RefusesAcks(ctx, s.queue.db.DB, s.layout)
	}
	if err != nil {
		return nil, server.Explain(s.source, err)
	}
	s.listen()
	f.pinnedSet = newPinnedSet(s, s.reg.Workers)
	return f, nil
}

// rowLock holds rows for a session. What one claim took is settled
// in the transaction that has it locked. A crash rolls that back: the rows are free at once, and the attempt
// does not count. If a connection is lost under a live process, the attempt is counted
// afterwards, on another, or by who has the row by then, see [uncounted].
type rowLock struct {
	*pinnedSet
	one      bool // handlers have the transaction
	deferred bool // what they write may be refused when it commits
	// guarded says that the table may refuse the ack of one row of a batch. A savepoint keeps the others locked then. Other tables do without, since on PostgreSQL
	// a row that is locked before a savepoint and changed behind it gets a multixact, which later claims pay for: a tenth of the throughput (measured).
	guarded bool
}

func (f *rowLock) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	pin, err := f.acquire(ctx)
	if err != nil {
		return nil, err
	}
	call, cancel := f.s.patient(ctx)
	defer cancel()
	over := Connected(call, pin.conn.Cancel)
	rows, err := f.lock(call, pin, n, in.now())
	over()
	if err != nil || len(rows) == 0 {
		f.release(pin)
		return nil, err
	}
	f.assign(pin, rows, time.Since(f.s.epoch))
	return rows, nil
}

// lock begins a transaction and locks up to n rows in it. If there are none
// it leaves no transaction open.
func (f *rowLock) lock(ctx context.Context, pin *pinned, n int, in scope) (rows []*row, err error) {
	s := f.s
	scan := newScanner(s.layout)
	claim := in.claim
	if n == s.reg.Batch {
		claim = in.claimFull
	}
	look := in.look(&s.floor, claim)
	vs := s.values()
	vs.limit, vs.among = int64(n), in.ids
	steps := func() []Step {
		look.bind(&vs)
		all := append(in.first, s.claimStep(claim, &vs, &rows, scan))
		if f.one {
			all = append(all, s.handlerSettings()...)
		}
		if pin.savepoint = f.one || f.guarded || s.careful.Load(); pin.savepoint {
			all = append(all, Step{SQL: s.texts.savepoint})
		}
		return all
	}
	pin.tx, err = pin.conn.Begin(ctx, steps()...)
	if err == nil && len(rows) == 0 && look.again() {
		err = pin.tx.Batch(ctx, steps())
	}
	if err == nil {
		look.found(rows)
		pin.txID = scan.txID
		f.overtake(ctx, rows)
		for _, r := range rows {
			r.Attempt += s.shared.uncounted.count(r)
		}
	}
	if (err != nil || len(rows) == 0) && pin.tx != nil {
		err = errors.Join(err, pin.tx.Rollback(ctx))
	}
	return rows, err
}

func (f *rowLock) settle(ctx context.Context, jobs []job) {
	for _, group := range byConnection(jobs) {
		f.settleSeat(ctx, group[0].row.pinned, group)
	}
}

// settleSeat settles the rows of one transaction, which ends with that.
func (f *rowLock) settleSeat(ctx context.Context, pin *pinned, todo []*job) {
	if !pin.reclaim() { // its handler was still at it: the transaction is gone with the connection
		for _, j := range todo {
			j.s.Err = f.counted(ctx, j, errTaken)
		}
		return
	}
	if err := pin.lock(ctx); err != nil {
		f.s.fail(todo, err)
		return
	}
	defer pin.unlock()
	if pin.dead != nil { // somebody has seen the connection fail meanwhile
		f.settleDead(ctx, pin, todo)
		return
	}
	// What a handler wrote goes with an ack alone. Any other verdict goes back to the savepoint behind the claim first.
	if f.one && f.s.event(todo[0]) == eventAck {
		f.settleAck(ctx, pin, todo[0])
		return
	}
	open := false
	err := f.s.patiently(ctx, func(ctx context.Context) (err error) {
		open, err = f.commit(ctx, pin, todo)
		return err
	})
	switch {
	case err == nil:
		f.committedNow(ctx, pin, todo)
	case unknown(err): // no answer to the commit: the server is asked what became of it
		f.broken(ctx, pin, err, todo)
	default: // one of the rows is at fault, or the server
		f.refused(ctx, pin, todo, open, err)
	}
}

// committedNow is for rows whose transaction has just been committed.
func (f *rowLock) committedNow(ctx context.Context, pin *pinned, todo []*job) {
	pin.tx = nil
	f.s.conclude(ctx, todo)
	f.s.putOffRefused(ctx, todo)
	f.forgetUncounted(todo)
	for _, j := range todo {
		if j.s.Err != nil { // should it be asked for again, nothing holds the row any more
			f.markDead(pin, j.s.Err)
		}
	}
	f.release(pin)
}

// broken ends a connection whose transaction may have been committed.
func (f *rowLock) broken(ctx context.Context, pin *pinned, err error, todo []*job) {
	pin.unsure = unknown(err)
	pin.conn.Kill()
	f.fallen(ctx, pin, err, todo)
}

// commit makes the verdicts true in the transaction and commits it. What a handler wrote in it is taken back first.
// After an error it reports whether the transaction is open as it was.
func (f *rowLock) commit(ctx context.Context, pin *pinned, todo []*job) (open bool, err error) {
	s := f.s
	var first []Step
	if f.one {
		first = []Step{{SQL: s.texts.rollbackTo}}
	}
	pipelined := s.pipelines(todo)
	// Most refusals are of other events than acks, which are few.
	if !pin.savepoint && (!pipelined && len(todo) > 1 || slices.ContainsFunc(todo, func(j *job) bool { return s.event(j) != eventAck })) {
		first, pin.savepoint = append(first, Step{SQL: s.texts.savepoint}), true
	}
	first = append(first, f.countSteps(todo)...)
	if pipelined {
		all := append(first, s.steps(todo)...)
		if pin.savepoint {
			return pin.tx.CommitOr(ctx, all, s.texts.rollbackTo)
		}
		return false, pin.tx.Commit(ctx, all, nil)
	}
	if err = pin.tx.Batch(ctx, first); err == nil {
		err = s.applyVerified(ctx, pin.tx, todo)
	}
	switch {
	case err == nil:
		return false, pin.tx.Commit(ctx, nil, nil)
	case pin.savepoint && s.queue.db.Answered(err) && pin.tx.Batch(ctx, []Step{{SQL: s.texts.rollbackTo}}) == nil:
		return true, err
	case !pin.savepoint && errors.Is(err, errSwallowed): // a single ack, which changed nothing
		return true, err
	}
	return false, errors.Join(err, pin.tx.Rollback(ctx))
}

// errCounted says that an acknowledgement could not be made true: what the handler wrote is undone, and the attempt counted.
var errCounted = errors.New("handler transaction rolled back; the message will be redelivered")

// countUndone takes back what a handler wrote and counts its attempt, in its own transaction, so that nobody
// has the row meanwhile.
func (f *rowLock) countUndone(ctx context.Context, pin *pinned, j *job) error {
	s := f.s
	if s.texts.countHeld == nil {
		return errUndone
	}
	steps := []Step{{SQL: s.texts.rollbackTo}}
	for range s.shared.uncounted.count(j.row) + 1 {
		vs := s.valuesOf(j.row)
		steps = append(steps, Step{SQL: s.texts.countHeld.sql, Args: s.texts.countHeld.args(&vs)})
	}
	return pin.tx.Commit(ctx, steps, nil)
}

// counts reports whether an event ends a failed attempt.
func counts(e event) bool { return e == eventRetry || e == eventRetryAfter || e == eventDeadLetter }

// countSteps are the steps that count what is owed for rows, before their settlement counts
// the attempt that ends with it.
func (f *rowLock) countSteps(todo []*job) []Step {
	s := f.s
	var all []Step
	for _, j := range todo {
		if counts(s.event(j)) {
			for range s.shared.uncounted.count(j.row) {
				vs := s.valuesOf(j.row)
				all = append(all, Step{SQL: s.texts.countHeld.sql, Args: s.texts.countHeld.args(&vs)})
			}
		}
	}
	return all
}

// forgetUncounted forgets what was owed for rows that are settled.
func (f *rowLock) forgetUncounted(todo []*job) {
	for _, j := range todo {
		if f.s.event(j) != eventRelease {
			f.s.shared.uncounted.forget(attemptKeyOf(j.row))
		}
	}
}

// relock begins another transaction and locks the rows in it again. Those that
// somebody else has, or has had, are lost.
func (f *rowLock) relock(ctx context.Context, pin *pinned, todo []*job) (held []*job, err error) {
	s := f.s
	steps := make([]Step, 0, len(todo)+2)
	for _, j := range todo {
		vs := s.valuesOf(j.row)
		steps = append(steps, Step{SQL: s.texts.relock.sql, Args: s.texts.relock.args(&vs), Rows: func(rows Rows) error {
			if j.touched = rows.Next(); !j.touched {
				return nil
			}
			held = append(held, j)
			if s.texts.committed == nil {
				return nil
			}
			var id any
			return rows.Scan(&id, &pin.txID)
		}})
	}
	steps = append(steps, Step{SQL: s.texts.savepoint})
	pin.tx, pin.savepoint = nil, true
	tx, err := pin.conn.Begin(ctx, steps...)
	if err != nil {
		return nil, err
	}
	pin.tx = tx
	for _, j := range todo {
		if j.touched {
			continue
		}
		if s.texts.count != nil && counts(s.event(j)) {
			s.shared.uncounted.add(j.row) // who has it now counts for us
		}
		j.s.Err = lostRow(s.source, j.row.id)
	}
	return held, nil
}

// rollback ends a transaction that has no rows any more.
func (f *rowLock) rollback(ctx context.Context, pin *pinned) {
	if err := pin.tx.Rollback(ctx); err != nil {
		f.kill(pin, err)
		return
	}
	pin.tx = nil
	f.release(pin)
}

// ours is always false: whether a row is still locked only its transaction knows.
func (f *rowLock) ours(*row) bool { return false }

func (f *rowLock) close() {
	f.s.listener.close()
	f.pinnedSet.close()
}

func (f *rowLock) freed(r *row) { f.pinnedSet.freed(r) }

// giveBack ends the connections of rows that were never settled, which frees
// them, and counts their attempts.
func (f *rowLock) giveBack(ctx context.Context, left []*row) error {
	s := f.s
	f.killAll()
	if s.texts.count == nil {
		return nil
	}
	var errs []error
	for _, r := range left {
		if r.uncounted { // nobody else has it any more
			continue
		}
		if _, err := f.count(ctx, r); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

var _ holder = (*rowLock)(nil)
