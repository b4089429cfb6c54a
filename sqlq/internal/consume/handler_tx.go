package consume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/inflight"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// HandlerTx is a transaction for a handler. T is the driver's transaction type.
type HandlerTx[T any] struct {
	// Native is passed to the handler.
	Native T
	// Exec runs statements in the transaction.
	Exec driver.Execer
	// Intact returns an error if the transaction has ended or been replaced. It is called once,
	// before the settlement and the commit. If it is nil, the commit detects that.
	Intact func(context.Context) error
	// Undo rolls back the handler's writes and keeps the transaction open. It may be nil.
	Undo func(context.Context) error
	// Commit commits the transaction.
	Commit func() error
	// Rollback rolls the transaction back. It is safe to call after the transaction has ended.
	Rollback func() error
	// Ended reports whether an error from Exec or Commit means that the handler ended the
	// transaction.
	Ended func(error) bool
}

// NewTxOptions adapts begin, which may be nil, to the consumer.
func NewTxOptions[T any](conns driver.DB, begin func(context.Context) (HandlerTx[T], error)) *TxOptions {
	o := &TxOptions{conns: conns}
	if begin != nil {
		o.begin = func(ctx context.Context) (*openTx, error) {
			h, err := begin(ctx)
			if err != nil {
				return nil, err
			}
			return &openTx{native: h.Native, exec: h.Exec, intact: h.Intact, undo: h.Undo, commit: h.Commit, rollback: h.Rollback, ended: h.Ended}, nil
		}
	}
	return o
}

// TxHandler returns a handler that passes each delivery's transaction to handle.
func TxHandler[T any](source string, handle func(context.Context, T, *settle.Delivery) settle.Outcome) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		r, ok := d.Native.(*row)
		if ok {
			r.handler = &database.HandlerContext{Context: ctx}
			ctx = r.handler
		}
		switch {
		case ok && r.tx != nil:
			return handle(ctx, r.tx.native.(T), d)
		case ok && r.pinned != nil && r.pinned.handlerBegins():
			defer r.pinned.handlerEnds()
			if tx, ok := r.pinned.tx.Native().(T); ok {
				return handle(ctx, tx, d)
			}
		}
		return settle.Retry(fmt.Errorf("%s: the delivery has no transaction", source))
	}
}

// lentTxTimeout bounds the commit or rollback in [Lend], so that an unresponsive server cannot
// block a worker indefinitely.
const lentTxTimeout = 15 * time.Second

// Lend begins a transaction for a handler whose message comes from another source, on a database
// with concurrent writers. The steps in first run before the handler. The caller must call Commit
// or Rollback, which work even after ctx has ended. ended reports whether an error means that the
// handler ended the transaction itself.
func Lend[T any](ctx context.Context, on driver.DB, level *database.Isolation, ended func(error) bool, first ...driver.Step) (HandlerTx[T], error) {
	conn, err := on.Conn(ctx)
	if err != nil {
		return HandlerTx[T]{}, err
	}
	readLevel, checkLevel := level.Steps()
	tx, err := conn.Begin(ctx, slices.Concat(first, readLevel)...)
	if err != nil {
		return HandlerTx[T]{}, errors.Join(err, conn.Close())
	}
	if err := checkLevel(); err != nil {
		return HandlerTx[T]{}, errors.Join(err, tx.Rollback(ctx), conn.Close())
	}
	native, ok := tx.Native().(T)
	if !ok {
		return HandlerTx[T]{}, errors.Join(errors.New("the database is closed"), tx.Rollback(ctx), conn.Close())
	}
	over := false
	end := func(how func(context.Context) error) error {
		if over {
			return nil
		}
		over = true
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lentTxTimeout)
		defer cancel()
		err := how(ctx)
		_ = conn.Close() // its error does not affect the transaction's outcome
		return err
	}
	return HandlerTx[T]{
		Native: native, Exec: tx, Ended: ended,
		Intact: func(ctx context.Context) error {
			if tx.Spoiled() {
				return errTxFailed
			}
			return tx.Batch(ctx, nil)
		},
		Commit:   func() error { return end(func(ctx context.Context) error { return tx.Commit(ctx, nil, nil) }) },
		Rollback: func() error { return end(tx.Rollback) },
	}, nil
}

// LendOne is like [Lend] for a database with one writer. begin opens the transaction, which blocks
// the other writers of this process until it ends.
func LendOne[T any](ctx context.Context, db *database.Database, begin func(context.Context) (HandlerTx[T], error), first ...driver.Step) (HandlerTx[T], error) {
	shared, err := db.Shared(ctx)
	if err != nil {
		return HandlerTx[T]{}, err
	}
	if err := driver.LockGate(ctx, shared.Gate); err != nil {
		return HandlerTx[T]{}, err
	}
	ctx = context.WithoutCancel(ctx) // cancelling it would end the transaction
	tx, err := begin(ctx)
	if err != nil {
		driver.UnlockGate(shared.Gate)
		return HandlerTx[T]{}, err
	}
	next := sync.OnceFunc(func() { driver.UnlockGate(shared.Gate) })
	commit := tx.Commit
	rollback := tx.Rollback
	tx.Commit = func() error {
		defer next()
		return commit()
	}
	tx.Rollback = func() error {
		defer next()
		return rollback()
	}
	if err := driver.Sequence(ctx, tx.Exec, first); err != nil {
		return HandlerTx[T]{}, errors.Join(err, tx.Rollback())
	}
	return tx, nil
}

// openTx is the transaction of one delivery. It holds the gate.
type openTx struct {
	native   any
	exec     driver.Execer
	intact   func(context.Context) error // checks that the transaction is still open; may be nil
	undo     func(context.Context) error // rolls back the handler's writes; may be nil
	commit   func() error
	rollback func() error
	ended    func(error) bool
	gate     *driver.Gate
	since    time.Duration // when ownership of the row was confirmed, relative to the session's start
	closed   atomic.Bool   // committed or rolled back
	row      *row
	noteErr  error // the result of noteStart
}

// handlerTxs manages handler transactions on a single-writer database. Such a transaction blocks
// all other writers, so each holds the gate from before its handler starts until it is settled.
type handlerTxs struct {
	*settler
	begin   beginner
	current atomic.Pointer[openTx] // the most recently opened
}

// settle applies verdicts, first those with a handler transaction and then the others.
func (s *handlerTxs) settle(ctx context.Context, jobs []job) {
	together := s.settleTxs(ctx, jobs)
	s.holder.settle(ctx, together)
	s.deferRejected(ctx, pointers(together)) // keeping them could deadlock with other handlers' transactions
}

// overdue rolls back the transaction of a handler that outlived its lease. All writers are waiting
// for it, and it may be waiting for one of them.
func (s *handlerTxs) overdue(ctx context.Context) {
	tx := s.current.Load()
	if s.now()-tx.since < s.span || !tx.row.flight.RollBack() {
		return
	}
	s.reg.Notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &tx.row.Delivery, Err: lostRow(s.source, tx.row.id)})
	call, cancel := context.WithTimeout(ctx, s.span)
	defer cancel()
	tx.abandon(call)
}

// over releases the gate.
func (tx *openTx) over() {
	if !tx.closed.Swap(true) {
		driver.UnlockGate(tx.gate)
	}
}

// abandon rolls back, and waits for a handler's running statement only until ctx ends. It reports
// whether the transaction has ended.
func (tx *openTx) abandon(ctx context.Context) bool {
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = tx.rollback()
		tx.over()
	}()
	select {
	case <-done:
		return true
	case <-ctx.Done():
		return false
	}
}

// claim claims a row with the gate held, and keeps the gate for the handler's transaction.
// Otherwise the lease could expire while waiting for other handlers, and another consumer would use
// up an attempt only to wait as well.
func (s *handlerTxs) claim(ctx context.Context, by func(context.Context) ([]*row, error)) ([]*row, error) {
	gate := s.shared.Gate
	if err := driver.LockGate(ctx, gate); err != nil {
		return nil, err
	}
	rows, err := by(context.WithValue(ctx, gateHeld{}, true))
	if err != nil || len(rows) == 0 {
		driver.UnlockGate(gate)
		return nil, err
	}
	rows[0].gated = true
	return rows, nil
}

// beginTx opens the transaction of a newly claimed row and confirms in it that the session still
// owns the row. On failure it releases the row.
func (s *handlerTxs) beginTx(ctx context.Context, r *row) error {
	tx, err := s.openTx(ctx, r)
	if err != nil {
		s.unclaim(r, err)
		return fmt.Errorf("beginning the transaction of row %s: %w", schema.IDText(r.id), err)
	}
	r.tx = tx
	s.current.Store(tx)
	return nil
}

func (s *handlerTxs) openTx(ctx context.Context, r *row) (*openTx, error) {
	gate := s.shared.Gate
	if !r.gated {
		if err := driver.LockGate(ctx, gate); err != nil {
			return nil, err
		}
	}
	noteErr := s.noteStart(ctx, r)
	tx, err := s.begin(context.WithoutCancel(ctx))
	if err != nil {
		driver.UnlockGate(gate)
		return nil, err
	}
	tx.gate = gate
	tx.noteErr = noteErr
	vs := s.valuesOf(r)
	n, err := s.stmts.Confirm.Exec(s.statementContext(ctx), tx.exec, &vs)
	if err == nil && n == 0 {
		err = s.lossReason(ctx, r)
	}
	if err != nil {
		err = errors.Join(err, tx.rollback())
		tx.over()
		return nil, err
	}
	tx.since = s.now()
	tx.row = r
	return tx, nil
}

// unclaim releases a row that was claimed but not delivered because of why.
func (s *handlerTxs) unclaim(r *row, why error) {
	ctx, cancel := context.WithTimeout(s.background, 5*time.Second)
	defer cancel()
	one := []settle.Settlement{{Delivery: &r.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}}
	jobs := s.awaitSettlements(ctx, one)
	if len(jobs) > 0 && !isGone(why) && s.queue.DB.Answered(why) {
		one[0].Err = s.deferRow(ctx, r, why)
		s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: schema.IDText(r.id), Err: one[0].Err})
	} else {
		s.settleTogether(ctx, jobs)
	}
	if one[0].Err != nil {
		one[0].Err = errors.Join(settle.ErrLeaseLost, one[0].Err) // there will be no retry
	}
	for i := range jobs {
		s.endSettlement(&jobs[i])
	}
}

// busy reports whether a handler's transaction keeps this session from writing.
func (s *handlerTxs) busy() bool {
	if s == nil {
		return false
	}
	tx := s.current.Load()
	return tx != nil && !tx.closed.Load()
}

// errInTx reports that a settlement must wait for another handler of the same session.
var errInTx = errors.New("another handler's transaction is open, and the database allows one writer")

// settleTxs settles the deliveries that have a transaction. An ack commits it with the settlement,
// and any other verdict rolls it back. It returns the jobs that still need a normal settlement.
func (s *handlerTxs) settleTxs(ctx context.Context, jobs []job) []job {
	var rest []job
	for i := range jobs {
		j := &jobs[i]
		switch tx := j.row.tx; {
		case j.undone:
			s.undo(ctx, j, nil, s.run.run)
		case j.row.standing() == inflight.RolledBack && s.event(j) == schema.EventAck:
			j.s.Err = lostRow(s.source, j.row.id) // its writes were rolled back
		case tx == nil || tx.closed.Load():
			rest = append(rest, *j)
		case s.event(j) == schema.EventAck:
			s.commitTx(ctx, j, tx)
		case tx.undo != nil && j.s.Verdict.Action != settle.ActionRelease:
			s.settleUndone(ctx, j, tx)
		case tx.abandon(ctx):
			rest = append(rest, *j)
		default:
			j.s.Err = fmt.Errorf("%s: row %s: the handler is still using its transaction", s.source, schema.IDText(j.row.id))
		}
	}
	if len(rest) > 0 && s.busy() {
		for _, j := range rest {
			j.s.Err = fmt.Errorf("%s: row %s: %w", s.source, schema.IDText(j.row.id), errInTx)
		}
		return nil
	}
	return rest
}

// settleUndone rolls back the finished handler's writes and settles the row in the same transaction
// or directly after it. The lease thus cannot expire while the settlement waits for other writers.
func (s *handlerTxs) settleUndone(ctx context.Context, j *job, tx *openTx) {
	defer tx.over()
	err := tx.undo(s.statementContext(ctx))
	if err == nil {
		err = s.apply(ctx, tx.exec, j)
	}
	if err == nil && j.touched {
		if err = tx.commit(); err == nil {
			return
		}
		j.unsure = true
	}
	_ = tx.rollback()
	s.settleBehind(ctx, j)
}

// behind runs work in a transaction directly after a handler's, with the gate still held. Releasing
// the gate first could deadlock with the next handler's transaction.
func (s *handlerTxs) behind(ctx context.Context, work func(driver.Execer) error) error {
	return driver.InTx(ctx, s.queue.DB.DB, nil, work)
}

// settleBehind settles a row after its handler's transaction was rolled back. It defers the row if
// the settlement is rejected.
func (s *handlerTxs) settleBehind(ctx context.Context, j *job) {
	one := []*job{j}
	by := func(todo []*job) error {
		err := s.behind(ctx, func(ex driver.Execer) error { return s.applyAll(ctx, ex, todo) })
		if err == nil {
			s.conclude(ctx, todo)
		}
		return err
	}
	if err := by(one); err != nil {
		s.settleBisecting(one, s.failedSettlement(one, err), by)
	}
	s.deferRejectedWith(ctx, s.behind, one)
}

// commitTx settles a row in its handler's transaction and commits.
func (s *handlerTxs) commitTx(ctx context.Context, j *job, tx *openTx) {
	r := j.row
	defer tx.over()
	if s.span > 0 && s.now()-tx.since >= s.span {
		j.s.Err = errors.Join(lostRow(s.source, r.id), tx.rollback())
		return
	}
	// The database may have rolled back by itself. The settlement would then commit without the
	// handler's writes.
	var err error
	refused := false // the settlement was rejected, not the handler's writes
	if tx.intact != nil {
		err = tx.intact(s.statementContext(ctx))
	}
	if err == nil {
		err = s.apply(ctx, tx.exec, j)
		refused = err != nil && s.queue.DB.Answered(err)
	}
	if err == nil && !j.touched {
		there, unclear := s.stillClaimed(ctx, tx.exec, r)
		if !there {
			j.s.Err = errors.Join(lostRow(s.source, r.id), unclear, tx.rollback())
			return
		}
		refused = true
		err = s.suppressedError(j)
	}
	if err == nil {
		if err = tx.commit(); err == nil {
			j.s.Err = nil
			return
		}
		refused = s.aboutQueueRow(ctx, err)
	}
	_ = tx.rollback()
	switch {
	case tx.ended(err):
		s.reg.Logger.Warn("handler ended its own transaction", "id", r.ID, "hint", "its writes and the ack were not atomic; do not call Commit or Rollback in HandleTx")
		s.settleBehind(ctx, j)
	case refused:
		j.s.Err = s.deferRowWith(ctx, s.behind, r, s.wrapError(j, err))
	default:
		s.undo(ctx, j, err, s.behind)
	}
}

// beginner opens a transaction for a handler.
type beginner func(ctx context.Context) (*openTx, error)
