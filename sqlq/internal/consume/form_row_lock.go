package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// rowLockForm holds rows with database row locks, in a transaction that stays open while they are
// in flight.
type rowLockForm struct{}

func (rowLockForm) rules(_ *schema.Table, r settle.Registration) rules {
	return rules{
		traits:      settle.Traits{Receivers: r.Workers, Settlers: r.Workers, MaxReceive: r.Batch, Whole: true}, // one transaction per claim
		connections: r.Workers,
	}
}

func (rowLockForm) open(ctx context.Context, s *session) (holder, error) {
	server, ok := s.queue.DB.Dialect.(schema.Server)
	if !ok {
		return nil, schema.ConfigError(s.source, "Form", "this database does not support RowLock", "use Lease")
	}
	if err := s.detectSuppression(ctx); err != nil {
		return nil, err
	}
	f := &rowLock{handlerTx: s.transactional}
	var err error
	switch {
	case f.handlerTx:
		f.deferred, err = server.Defers(ctx, s.queue.DB.DB)
	case s.reg.Batch == 1: // a single row cannot affect others
	case len(s.layout.Statements.Ack) > 0 || len(s.layout.Events) > 0: // custom SQL may fail in any way
		f.guarded = true
	default:
		f.guarded, err = server.RefusesAcks(ctx, s.queue.DB.DB, s.layout)
	}
	if err != nil {
		return nil, server.Explain(s.source, err)
	}
	s.watch(watches{connections: !s.transactional, requests: true})
	f.pinnedSet = newPinnedSet(s, s.reg.Workers)
	return f, nil
}

// rowLock holds a session's rows. The rows of a claim are settled in the transaction that locked
// them. A crash rolls it back, which frees the rows immediately without counting the attempt. If
// only the connection is lost, the attempt is counted afterwards on another connection or by the
// row's next holder. See [uncounted].
type rowLock struct {
	*pinnedSet
	handlerTx bool // handlers use the transaction
	deferred  bool // deferred constraints may reject the commit
	// guarded is set if the table may reject the ack of one row in a batch. A savepoint then keeps
	// the other rows locked. Other tables avoid the savepoint: on PostgreSQL, a row that is locked
	// before a savepoint and changed after it gets a multixact, which slows later claims by about a
	// tenth.
	guarded bool
}

func (f *rowLock) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	pin, err := f.acquire(ctx)
	if err != nil {
		return nil, err
	}
	call, cancel := f.s.callContext(ctx)
	defer cancel()
	over := driver.Connected(call, pin.conn.Cancel)
	rows, err := f.lock(call, pin, n, in.now())
	over()
	if err != nil || len(rows) == 0 {
		f.release(pin)
		return nil, err
	}
	f.assign(pin, rows, f.s.now())
	return rows, nil
}

// lock begins a transaction and locks up to n rows in it. If there are none
// it leaves no transaction open.
func (f *rowLock) lock(ctx context.Context, pin *pinned, n int, in scope) (rows []*row, err error) {
	s := f.s
	scan := schema.NewScanner(s.layout)
	claim := in.Claim
	if n == s.reg.Batch {
		claim = in.ClaimFull
	}
	look := in.scan(&s.cursor, claim)
	vs := s.values()
	vs.Limit = int64(n)
	vs.Among = in.ids
	steps := func() []driver.Step {
		look.bind(&vs)
		all := append(in.first, s.claimStep(claim, &vs, &rows, scan))
		if f.handlerTx {
			all = append(all, s.handlerSettings()...)
		}
		if pin.savepoint = f.handlerTx || f.guarded || s.hadRejection.Load(); pin.savepoint {
			all = append(all, driver.Step{SQL: s.stmts.Savepoint})
		}
		return all
	}
	pin.tx, err = pin.conn.Begin(ctx, steps()...)
	if err == nil && len(rows) == 0 && look.again() {
		err = pin.tx.Batch(ctx, steps())
	}
	if err == nil {
		look.found(rows)
		pin.txID = scan.TxID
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
		f.settlePinned(ctx, group[0].row.pinned, group)
	}
}

// settlePinned settles the rows of one transaction and ends it.
func (f *rowLock) settlePinned(ctx context.Context, pin *pinned, todo []*job) {
	if !pin.reclaim() { // the handler was still using it, so the connection and its transaction are gone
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
	if pin.dead != nil { // the connection has failed meanwhile
		f.settleDead(ctx, pin, todo)
		return
	}
	// Only an ack commits the handler's writes. Other verdicts first roll back to the claim's
	// savepoint.
	if f.handlerTx && f.s.event(todo[0]) == schema.EventAck {
		f.settleAck(ctx, pin, todo[0])
		return
	}
	open := false
	err := f.s.withDeadlineShare(ctx, func(ctx context.Context) (err error) {
		open, err = f.commit(ctx, pin, todo)
		return err
	})
	switch {
	case err == nil:
		f.committedNow(ctx, pin, todo)
	case driver.IsUnsure(err): // no response to the commit: ask the server for the outcome
		f.killUnsure(ctx, pin, err, todo)
	default: // a row or the server is at fault
		f.settleRejected(ctx, pin, todo, open, err)
	}
}

// committedNow records that the rows' transaction has committed.
func (f *rowLock) committedNow(ctx context.Context, pin *pinned, todo []*job) {
	pin.tx = nil
	f.s.conclude(ctx, todo)
	f.s.deferRejected(ctx, todo)
	f.forgetUncounted(todo)
	for _, j := range todo {
		if j.s.Err != nil { // the row is no longer held if the runtime retries
			f.markDead(pin, j.s.Err)
		}
	}
	f.release(pin)
}

// killUnsure closes a connection whose transaction may have committed.
func (f *rowLock) killUnsure(ctx context.Context, pin *pinned, err error, todo []*job) {
	pin.unsure = driver.IsUnsure(err)
	pin.conn.Kill()
	f.connectionLost(ctx, pin, err, todo)
}

// commit rolls back the handler's writes, applies the verdicts and commits. After an error it
// reports whether the transaction is still intact.
func (f *rowLock) commit(ctx context.Context, pin *pinned, todo []*job) (open bool, err error) {
	s := f.s
	var first []driver.Step
	if f.handlerTx {
		first = []driver.Step{{SQL: s.stmts.RollbackTo}}
	}
	pipelined := s.pipelines(todo)
	// Most refusals are of other events than acks, which are few.
	if !pin.savepoint && (!pipelined && len(todo) > 1 || slices.ContainsFunc(todo, func(j *job) bool { return s.event(j) != schema.EventAck })) {
		first = append(first, driver.Step{SQL: s.stmts.Savepoint})
		pin.savepoint = true
	}
	first = append(first, f.countSteps(todo)...)
	if pipelined {
		all := append(first, s.steps(todo)...)
		if pin.savepoint {
			return pin.tx.CommitOr(ctx, all, s.stmts.RollbackTo)
		}
		return false, pin.tx.Commit(ctx, all, nil)
	}
	if err = pin.tx.Batch(ctx, first); err == nil {
		err = s.applyVerified(ctx, pin.tx, todo)
	}
	switch {
	case err == nil:
		return false, pin.tx.Commit(ctx, nil, nil)
	case pin.savepoint && s.queue.DB.Answered(err) && pin.tx.Batch(ctx, []driver.Step{{SQL: s.stmts.RollbackTo}}) == nil:
		return true, err
	case !pin.savepoint && errors.Is(err, ErrSuppressed): // a single ack, which changed nothing
		return true, err
	}
	return false, errors.Join(err, pin.tx.Rollback(ctx))
}

// errCounted reports that an ack failed, the handler's writes were rolled back, and the attempt was
// counted.
var errCounted = errors.New("handler transaction rolled back; the message will be redelivered")

// countUndone rolls back the handler's writes and counts the attempt in the same transaction, so
// that the row stays locked.
func (f *rowLock) countUndone(ctx context.Context, pin *pinned, j *job) error {
	s := f.s
	if s.stmts.CountHeld == nil {
		return errUndone
	}
	steps := append([]driver.Step{{SQL: s.stmts.RollbackTo}}, s.backoffSteps(j.row)...)
	for range s.shared.uncounted.count(j.row) + 1 {
		vs := s.valuesOf(j.row)
		steps = append(steps, driver.Step{SQL: s.stmts.CountHeld.SQL, Args: s.stmts.CountHeld.Args(&vs)})
	}
	return pin.tx.Commit(ctx, steps, nil)
}

// counts reports whether an event ends a failed attempt.
func counts(e schema.Event) bool {
	return e == schema.EventRetry || e == schema.EventRetryAfter || e == schema.EventDeadLetter
}

// countSteps returns the steps that record uncounted attempts. They run before the settlement
// counts the current attempt.
func (f *rowLock) countSteps(todo []*job) []driver.Step {
	s := f.s
	var all []driver.Step
	for _, j := range todo {
		if counts(s.event(j)) {
			for range s.shared.uncounted.count(j.row) {
				vs := s.valuesOf(j.row)
				all = append(all, driver.Step{SQL: s.stmts.CountHeld.SQL, Args: s.stmts.CountHeld.Args(&vs)})
			}
		}
	}
	return all
}

// forgetUncounted clears the uncounted attempts of settled rows.
func (f *rowLock) forgetUncounted(todo []*job) {
	for _, j := range todo {
		if !f.s.event(j).Refunds() {
			f.s.shared.uncounted.forget(attemptKeyOf(j.row))
		}
	}
}

// relock locks the rows again in a new transaction. Rows that another consumer has claimed
// meanwhile are lost.
func (f *rowLock) relock(ctx context.Context, pin *pinned, todo []*job) (held []*job, err error) {
	s := f.s
	steps := make([]driver.Step, 0, len(todo)+2)
	for _, j := range todo {
		vs := s.valuesOf(j.row)
		steps = append(steps, driver.Step{SQL: s.stmts.Relock.SQL, Args: s.stmts.Relock.Args(&vs), Rows: func(rows driver.Rows) error {
			if j.touched = rows.Next(); !j.touched {
				return nil
			}
			held = append(held, j)
			if s.stmts.Committed == nil {
				return nil
			}
			var id any
			return rows.Scan(&id, &pin.txID)
		}})
	}
	steps = append(steps, driver.Step{SQL: s.stmts.Savepoint})
	pin.tx = nil
	pin.savepoint = true
	tx, err := pin.conn.Begin(ctx, steps...)
	if err != nil {
		return nil, err
	}
	pin.tx = tx
	for _, j := range todo {
		if j.touched {
			continue
		}
		if s.stmts.Count != nil && counts(s.event(j)) {
			s.shared.uncounted.add(j.row) // the current holder counts the attempt
		}
		j.s.Err = lostRow(s.source, j.row.id)
	}
	return held, nil
}

// rollback ends a transaction that holds no more rows.
func (f *rowLock) rollback(ctx context.Context, pin *pinned) {
	if err := pin.tx.Rollback(ctx); err != nil {
		f.kill(pin, err)
		return
	}
	pin.tx = nil
	f.release(pin)
}

// ours is always false, because only the transaction can tell whether a row is still locked.
func (f *rowLock) ours(*row) bool { return false }

func (f *rowLock) freed(r *row) { f.pinnedSet.freed(r) }

// abandon counts the attempts of unsettled rows.
func (f *rowLock) abandon(ctx context.Context, left []*row) error {
	s := f.s
	if s.stmts.Count == nil {
		return nil
	}
	var errs []error
	for _, r := range left {
		if r.standing() >= inflight.Overtaken { // the attempt is recorded, or the row is gone
			continue
		}
		if _, err := f.count(ctx, r); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

var _ holder = (*rowLock)(nil)

// When a settlement is rejected, the other rows are settled and the rejected rows deferred in the
// same transaction, so nobody claims them in between.
//
// A long table lock that still allows row locks, such as an index build, also blocks the deferral.
// The rows then stay locked and the runtime retries. After a deadlock they are released instead,
// because the other session is waiting for them. Rows therefore stay locked only if the settlement
// timed out.

// settleRejected settles as many rows of a rejected batch as possible and defers the others. open
// reports whether the transaction still holds them. Otherwise they are locked again, and rows
// claimed by others are lost.
func (f *rowLock) settleRejected(ctx context.Context, pin *pinned, todo []*job, open bool, cause error) {
	s := f.s
	s.hadRejection.Store(true)
	held := todo
	first := cause
	if !open {
		var err error
		if held, err = f.relock(ctx, pin, todo); err != nil {
			pin.conn.Kill()
			f.connectionLost(ctx, pin, errors.Join(cause, err), todo)
			return
		}
		if len(held) == 0 {
			f.rollback(ctx, pin)
			return
		}
	}
	by := f.within(ctx, pin)
	if len(held) == 1 && !s.queue.DB.Refuses(cause) { // the error may be transient, such as a deadlock
		cause = by(held)
	}
	if cause != nil {
		s.settleBisecting(held, s.failedSettlement(todo, cause), by)
	}
	var good []*job
	for _, j := range held {
		switch err := j.s.Err; {
		case err == nil:
			good = append(good, j)
		case errors.Is(err, settle.ErrLeaseLost): // the row no longer exists
		case !s.queue.DB.Answered(err):
			f.keep(ctx, pin, first, err, held)
			return
		default:
			told, failed := f.deferRow(ctx, pin, j, err)
			if errors.Is(failed, database.ErrTxAborted) || failed != nil && s.classify(failed).Kind == schema.Away && errors.Is(first, database.ErrWaited) {
				f.keep(ctx, pin, first, failed, held)
				return
			}
			j.s.Err = told
		}
	}
	if err := pin.tx.Commit(ctx, nil, nil); err != nil {
		f.killUnsure(ctx, pin, err, held)
		return
	}
	pin.tx = nil
	f.forgetUncounted(good)
	f.release(pin)
}

// keep rolls back a partial settlement because other rows can be neither settled nor deferred. If
// the first try timed out, the rows stay locked for the runtime's retry. Otherwise, or if the
// transaction is gone, they are lost.
func (f *rowLock) keep(ctx context.Context, pin *pinned, first, why error, todo []*job) {
	s := f.s
	back, cancel := cleanupContext(ctx)
	defer cancel()
	if !errors.Is(first, database.ErrWaited) || pin.tx.Batch(back, []driver.Step{{SQL: s.stmts.RollbackTo}}) != nil {
		f.killUnsure(ctx, pin, why, todo)
		return
	}
	for _, j := range todo {
		s.quarantine.forget(j.row.id)
		if !isGone(j.s.Err) {
			s.fail([]*job{j}, first)
		}
	}
}

// within settles rows inside a savepoint of the transaction that locked them.
func (f *rowLock) within(ctx context.Context, pin *pinned) settleFunc {
	s := f.s
	return func(todo []*job) error {
		err := f.withSavepoint(ctx, pin, func() error {
			if err := pin.tx.Batch(ctx, f.countSteps(todo)); err != nil {
				return err
			}
			return s.withDeadlineShare(ctx, func(ctx context.Context) error {
				if err := s.applyAll(ctx, pin.tx, todo); err != nil {
					return err
				}
				return s.checkDeferred(ctx, pin.tx)
			})
		})
		if err == nil {
			s.concludeOn(ctx, pin.tx, todo)
		}
		return err
	}
}

// withSavepoint runs an operation in the transaction and rolls it back if it fails.
func (f *rowLock) withSavepoint(ctx context.Context, pin *pinned, do func() error) error {
	err := pin.tx.Batch(ctx, []driver.Step{{SQL: f.s.stmts.Attempt}})
	if err == nil {
		err = do()
	}
	if err != nil && pin.tx.Batch(ctx, []driver.Step{{SQL: f.s.stmts.UndoAttempt}}) != nil {
		return fmt.Errorf("%w: %w", database.ErrTxAborted, err)
	}
	return err
}

// deferRow defers a row in the transaction that locked it. It returns the delivery's error, and the
// database's error if the deferral failed.
func (f *rowLock) deferRow(ctx context.Context, pin *pinned, j *job, why error) (told, failed error) {
	s := f.s
	return s.postpone(j.row, why, func(change *schema.Statement, vs *schema.Values) (done bool, err error) {
		err = f.withSavepoint(ctx, pin, func() error {
			return s.withDeadlineShare(ctx, func(ctx context.Context) error {
				n, err := change.Exec(ctx, pin.tx, vs)
				done = n > 0
				return err
			})
		})
		return done, err
	})
}

// settleAck applies an ack in the handler's transaction. If the ack is rejected, the handler's
// writes are rolled back and the message is redelivered later. The attempt counts only if the
// handler is at fault.
func (f *rowLock) settleAck(ctx context.Context, pin *pinned, j *job) {
	if why := j.owed; why != nil {
		f.deferRolledBack(ctx, pin, j, why)
		return
	}
	s := f.s
	one := []*job{j}
	open, refused, err := s.ackTx(ctx, pin.tx, j, f.deferred)
	switch {
	case err == nil:
		f.committedNow(ctx, pin, one)
	case open && refused && pin.tx.Batch(ctx, []driver.Step{{SQL: f.s.stmts.RollbackTo}}) == nil:
		f.deferRolledBack(ctx, pin, j, s.wrapError(j, err))
	case refused && !open:
		pin.tx = nil
		j.s.Err = s.deferRow(ctx, j.row, s.wrapError(j, err))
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
		if driver.IsUnsure(err) {
			pin.unsure = true
			pin.conn.Kill()
		}
		f.connectionLost(ctx, pin, errors.Join(err, errUndone, s.backOff(ctx, pin.conn, j.row, err)), one)
	}
}

// deferRolledBack defers a row after its ack was rejected and the handler's writes rolled back, and
// ends the transaction. If that also times out, the row stays locked and its next settlement defers
// it.
func (f *rowLock) deferRolledBack(ctx context.Context, pin *pinned, j *job, why error) {
	s := f.s
	one := []*job{j}
	told, failed := f.deferRow(ctx, pin, j, why)
	if errors.Is(failed, database.ErrWaited) && !errors.Is(failed, database.ErrTxAborted) {
		j.owed = why
		s.quarantine.forget(j.row.id)
		s.fail(one, failed)
		return
	}
	j.s.Err = told
	if err := pin.tx.Commit(ctx, nil, nil); err != nil {
		f.killUnsure(ctx, pin, err, one)
		return
	}
	pin.tx = nil
	f.release(pin)
}
