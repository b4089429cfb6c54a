package engine

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// openTx is the transaction of one delivery, with the gate held.
type openTx struct {
	native   any
	exec     Execer
	intact   func(context.Context) error // nil: not to be asked
	undo     func(context.Context) error // nil: it cannot
	commit   func() error
	rollback func() error
	ended    func(error) bool
	gate     *Gate
	since    time.Duration // when it was confirmed, since the session began: nobody else can take its row from then on
	closed   atomic.Bool   // it has been committed or rolled back
	row      *row
	owner    atomic.Int32 // who ends it: one of those below
}

// Who ends a transaction: nobody yet; the settlement; or the session, because the
// lease of its row is over and everybody waits for its handler.
const (
	txOpen = iota
	txSettled
	txOverdue
)

// settling reports whether the settlement may end the transaction.
func (tx *openTx) settling() bool {
	return tx.owner.CompareAndSwap(txOpen, txSettled) || tx.owner.Load() == txSettled
}

// handlerTxs are the transactions of a session's handlers on a database with one writer. They keep every other writer
// waiting, so that each holds the gate from before its handler until it is settled.
type handlerTxs struct {
	*settler
	begin   beginner
	current atomic.Pointer[openTx] // the last one that was opened
}

// settle makes verdicts true: in the transactions of handlers, and then the others.
func (s *handlerTxs) settle(ctx context.Context, jobs []job) {
	together := s.settleTxs(ctx, jobs)
	s.holder.settle(ctx, together)
	s.putOffRefused(ctx, refs(together)) // kept, one would wait for the transactions of others, and they for it
}

// overdue ends the transaction of a handler that has outlived its lease: every
// writer of the database waits for it, and it may wait for one of them.
func (s *handlerTxs) overdue(ctx context.Context) {
	tx := s.current.Load()
	span := s.layout.lease()
	if time.Since(s.epoch)-tx.since < span || !tx.owner.CompareAndSwap(txOpen, txOverdue) {
		return
	}
	s.reg.Notify(settle.Notice{Kind: settle.NoticeLeaseLost, Delivery: &tx.row.Delivery, Err: lostRow(s.source, tx.row.id)})
	call, cancel := context.WithTimeout(ctx, span)
	defer cancel()
	tx.abandon(call)
}

// over lets the next writer of this process go.
func (tx *openTx) over() {
	if !tx.closed.Swap(true) {
		tx.gate.unlock()
	}
}

// abandon rolls back, not waiting beyond ctx for a handler that is in the middle
// of a statement. It reports whether the transaction has ended.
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

// claim claims a row with the gate held, and keeps that for the transaction of its handler. In a wait for the handlers of others the lease
// would end, and somebody else spend an attempt on the row, to wait as well.
func (s *handlerTxs) claim(ctx context.Context, by func(context.Context) ([]*row, error)) ([]*row, error) {
	gate := s.shared.Gate
	if err := gate.lock(ctx); err != nil {
		return nil, err
	}
	rows, err := by(context.WithValue(ctx, gateHeld{}, true))
	if err != nil || len(rows) == 0 {
		gate.unlock()
		return nil, err
	}
	rows[0].gated = true
	return rows, nil
}

// beginTx opens the transaction of a row that was just claimed, and makes sure
// in it that the row is still ours. If it cannot it gives the row back.
func (s *handlerTxs) beginTx(ctx context.Context, r *row) error {
	s.work.mu.Lock()
	r.state = rowInTx // from before it waits for other writers: a renewal would wait behind it, and run beside its settlement
	s.work.mu.Unlock()
	tx, err := s.openTx(ctx, r)
	if err != nil {
		s.unclaim(r, err)
		return fmt.Errorf("beginning the transaction of row %s: %w", idText(r.id), err)
	}
	r.tx = tx
	s.current.Store(tx)
	return nil
}

func (s *handlerTxs) openTx(ctx context.Context, r *row) (*openTx, error) {
	gate := s.shared.Gate
	if !r.gated {
		if err := gate.lock(ctx); err != nil {
			return nil, err
		}
	}
	tx, err := s.begin(context.WithoutCancel(ctx))
	if err != nil {
		gate.unlock()
		return nil, err
	}
	tx.gate = gate
	vs := s.values()
	vs.id, vs.attempt, vs.token = r.id, r.attempt, r.token
	n, err := s.texts.confirm.exec(s.bound(ctx), tx.exec, &vs)
	if err == nil && n == 0 {
		err = s.parted(ctx, r)
	}
	if err != nil {
		err = errors.Join(err, tx.rollback())
		tx.over()
		return nil, err
	}
	tx.since, tx.row = time.Since(s.epoch), r
	return tx, nil
}

// unclaim gives back a row that was claimed and not handed out for the reason why.
func (s *handlerTxs) unclaim(r *row, why error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	one := []settle.Settlement{{Delivery: &r.Delivery, Verdict: settle.Verdict{Action: settle.ActionRelease}}}
	jobs, _ := s.work.begin(ctx, s.core, one)
	if len(jobs) > 0 && !isGone(why) && s.queue.db.Answered(why) {
		one[0].Err = s.putOff(ctx, r, why)
		s.reg.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: idText(r.id), Err: one[0].Err})
	} else {
		s.settleTogether(ctx, jobs)
	}
	if one[0].Err != nil {
		one[0].Err = errors.Join(settle.ErrLeaseLost, one[0].Err) // nobody will ask again
	}
	s.work.end(jobs)
	for _, j := range jobs {
		s.holder.freed(j.row)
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

// errInTx says that a settlement has to wait for a handler of the same session.
var errInTx = errors.New("another handler's transaction is open, and the database allows one writer")

// settleTxs settles the deliveries of a batch that have a transaction: an ack
// commits it with the settlement in it, anything else rolls it back. It returns
// the jobs that are then settled as all others are.
func (s *handlerTxs) settleTxs(ctx context.Context, jobs []job) []job {
	var rest []job
	for i := range jobs {
		j := &jobs[i]
		switch tx := j.row.tx; {
		case j.row.undone:
			s.undo(ctx, j, nil, s.run.run)
		case tx != nil && !tx.settling() && s.event(j) == eventAck:
			j.s.Err = lostRow(s.source, j.row.id) // what it wrote is undone
		case tx == nil || tx.closed.Load():
			rest = append(rest, *j)
		case s.event(j) == eventAck:
			s.commitTx(ctx, j, tx)
		case tx.undo != nil && j.s.Verdict.Action != settle.ActionRelease:
			s.settleUndone(ctx, j, tx)
		case tx.abandon(ctx):
			rest = append(rest, *j)
		default:
			j.s.Err = fmt.Errorf("%s: row %s: the handler is still using its transaction", s.source, idText(j.row.id))
		}
	}
	if len(rest) > 0 && s.busy() {
		for _, j := range rest {
			j.s.Err = fmt.Errorf("%s: row %s: %w", s.source, idText(j.row.id), errInTx)
		}
		return nil
	}
	return rest
}

// settleUndone takes back what the handler, which has returned, wrote and settles the row
// in the same transaction, or right behind it, so that it does not wait behind other writers while its lease
// runs out.
func (s *handlerTxs) settleUndone(ctx context.Context, j *job, tx *openTx) {
	defer tx.over()
	err := tx.undo(s.bound(ctx))
	if err == nil {
		err = s.apply(ctx, tx.exec, j)
	}
	if err == nil && j.touched {
		if err = tx.commit(); err == nil {
			return
		}
		j.row.unsure = true
	}
	_ = tx.rollback()
	s.settleBehind(ctx, j)
}

// behind runs work in a transaction right behind a handler's, with the gate still held. Whoever let it go first would
// wait for the next handler's transaction, and the settlement of that for him.
func (s *handlerTxs) behind(ctx context.Context, work func(Execer) error) error {
	return inTx(ctx, s.queue.db.DB, nil, work)
}

// settleBehind settles a row behind its handler's transaction, which is rolled back. If that is refused the row is put off.
func (s *handlerTxs) settleBehind(ctx context.Context, j *job) {
	one := []*job{j}
	by := func(todo []*job) error {
		err := s.behind(ctx, func(ex Execer) error { return s.applyAll(ctx, ex, todo) })
		if err == nil {
			s.conclude(ctx, todo)
		}
		return err
	}
	if err := by(one); err != nil {
		s.settleApart(one, err, by)
	}
	s.putOffRefusedBy(ctx, s.behind, one)
}

// commitTx settles a row in its handler's transaction and commits that.
func (s *handlerTxs) commitTx(ctx context.Context, j *job, tx *openTx) {
	r := j.row
	defer tx.over()
	if span := s.layout.lease(); span > 0 && time.Since(s.epoch)-tx.since >= span {
		j.s.Err = errors.Join(lostRow(s.source, r.id), tx.rollback())
		return
	}
	// A database may have rolled back by itself: after that a settlement would be
	// committed alone, without what the handler wrote.
	var err error
	refused := false // the settlement is, and not what the handler did
	if tx.intact != nil {
		err = tx.intact(s.bound(ctx))
	}
	if err == nil {
		err = s.apply(ctx, tx.exec, j)
		refused = err != nil && s.queue.db.Answered(err)
	}
	if err == nil && !j.touched {
		there, unclear := s.still(ctx, tx.exec, r)
		if !there {
			j.s.Err = errors.Join(lostRow(s.source, r.id), unclear, tx.rollback())
			return
		}
		refused, err = true, s.swallowed(j)
	}
	if err == nil {
		if err = tx.commit(); err == nil {
			j.s.Err = nil
			return
		}
		refused = s.ofRow(ctx, err)
	}
	_ = tx.rollback()
	switch {
	case tx.ended(err):
		s.reg.Logger.Warn("handler ended its own transaction", "id", r.ID, "hint", "its writes and the ack were not atomic; do not call Commit or Rollback in HandleTx")
		s.settleBehind(ctx, j)
	case refused:
		j.s.Err = s.putOffBy(ctx, s.behind, r, s.about(j, err))
	default:
		s.undo(ctx, j, err, s.behind)
	}
}

// beginner opens a transaction for a handler.
type beginner func(ctx context.Context) (*openTx, error)
