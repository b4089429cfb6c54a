package consume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// leaseTxForm is the lease form with handler transactions, on a database with concurrent writers.
type leaseTxForm struct{}

func (leaseTxForm) rules(t *schema.Table, r settle.Registration) rules {
	return rules{
		traits:      settle.Traits{Receivers: r.Workers, Settlers: r.Workers, MaxReceive: 1}, // one connection per delivery
		connections: r.Workers, unblocks: t.FIFO, writes: true,
	}
}

func (leaseTxForm) open(_ context.Context, s *session) (holder, error) {
	return &leaseTx{lease: openLease(s), conns: newPinnedSet(s, s.reg.Workers)}, nil
}

// leaseTx holds rows by lease and gives each handler a connection with a transaction. The
// transaction does not touch the row until settlement, so renewal continues. Losing the lease rolls
// the transaction back.
//
// A receiver gets its connection before it claims a row or takes one from the [prefetcher]. A row that waits
// for a connection is thus an ordinary prefetched row, and is renewed and released like any other.
type leaseTx struct {
	*lease
	conns  *pinnedSet
	shares database.GroupCommit[*schema.Statements, *claimShare]
}

// claimShare is what one receiver gets from a claim.
type claimShare struct {
	rows  []*row
	began time.Duration
}

func (f *leaseTx) claim(ctx context.Context, n int, in scope) ([]*row, error) {
	if in.ahead {
		return f.lease.claim(ctx, n, in)
	}
	pin, err := f.conns.acquire(ctx)
	if err != nil {
		return nil, err
	}
	call, cancel := f.s.callContext(ctx)
	defer cancel()
	rows, began, err := f.claimShared(call, n, in)
	if err == nil && len(rows) > 0 {
		if err = f.begin(call, pin); err != nil {
			release, cancel := f.s.callContext(context.WithoutCancel(ctx))
			defer cancel()
			err = errors.Join(err, f.s.releaseClaimed(release, rows))
		}
	}
	if err != nil || len(rows) == 0 {
		f.conns.release(pin)
		return nil, err
	}
	f.conns.assign(pin, rows, began)
	return rows, nil
}

// begin opens a handler's transaction.
func (f *leaseTx) begin(ctx context.Context, pin *pinned) (err error) {
	pin.tx, err = pin.conn.Begin(ctx, f.s.handlerSettings()...)
	return err
}

// takeFrom is like [prefetcher.take] for one row, and gives that row a transaction. If that fails, all waiting
// rows are released, because another process may be able to start them.
func (f *leaseTx) takeFrom(ctx context.Context, p *prefetcher) ([]*row, error) {
	if !p.isActive() {
		return nil, nil
	}
	pin, err := f.conns.acquire(ctx)
	if err != nil {
		p.releaseWith(nil)
		return nil, err
	}
	rows, err := p.take(ctx, 1)
	if len(rows) == 0 {
		f.conns.release(pin)
		return nil, err
	}
	call, cancel := f.s.callContext(ctx)
	defer cancel()
	if err = f.begin(call, pin); err == nil {
		err = f.conns.adopt(pin, rows)
	}
	if err != nil {
		f.conns.release(pin)
		p.releaseWith(rows)
		return nil, err
	}
	return rows, nil
}

// claimShared is like claimRows, but concurrent receivers share a statement and a commit. Each has its
// connection already, and gets at most one row.
func (f *leaseTx) claimShared(ctx context.Context, n int, in scope) ([]*row, time.Duration, error) {
	s := f.s
	// A larger claim of a FIFO table or by custom SQL may return rows that must run in order.
	if n > 1 || in.ids != nil || s.layout.FIFO || s.layout.Statements.Claim != "" {
		return f.claimRows(ctx, n, in)
	}
	mine := new(claimShare)
	alone := func() (err error) {
		mine.rows, mine.began, err = f.claimRows(ctx, 1, in)
		return err
	}
	shared, err := database.CommitInGroup(ctx, &f.shares, in.Statements, database.GroupCall[*claimShare]{
		Parallel: concurrentCalls, Size: 1, MaxSize: s.reg.Workers, Alone: alone,
		Join: func() *claimShare { return mine },
		Commit: func(wanted context.Context, parts func() []*claimShare) error {
			call, cancel := context.WithTimeout(context.WithoutCancel(ctx), database.CallTimeout) // keeps the claim's time limit
			defer cancel()
			defer context.AfterFunc(wanted, cancel)()
			return s.tasks.do(func(context.Context) error { return f.claimFor(call, parts(), in) })
		},
	})
	if shared && err != nil && s.queue.DB.Answered(err) { // the search for a bad row expects a claim of n
		err = database.RepeatAlone(err, alone)
	}
	if err != nil {
		return nil, 0, err
	}
	return mine.rows, mine.began, nil
}

// claimFor claims a row for each share, as far as rows are due.
func (f *leaseTx) claimFor(ctx context.Context, shares []*claimShare, in scope) error {
	if len(shares) == 0 {
		return nil
	}
	rows, began, err := f.claimRows(ctx, len(shares), in)
	if err != nil {
		return database.SharedFailure{Group: f.s.failedClaim(len(shares), err)}
	}
	for i, r := range rows {
		*shares[i] = claimShare{[]*row{r}, began}
	}
	return nil
}

func (f *leaseTx) settle(ctx context.Context, jobs []job) {
	var rest []job
	for _, j := range jobs {
		if f.settleTx(ctx, &j) {
			rest = append(rest, j)
		}
	}
	f.lease.settle(ctx, rest)
}

// settleTx ends a delivery's transaction. An ack commits it with the settlement, and any other
// verdict rolls it back. It reports whether the row still needs a normal settlement.
func (f *leaseTx) settleTx(ctx context.Context, j *job) bool {
	s := f.s
	pin := j.row.pinned
	if pin == nil || !pin.reclaim() { // a prefetched row has no connection yet
		return true
	}
	if err := pin.lock(ctx); err != nil {
		s.fail([]*job{j}, err)
		return false
	}
	defer pin.unlock()
	tx := pin.tx
	if tx == nil {
		switch {
		case j.undone:
			s.undo(ctx, j, nil, s.run.run)
		case j.owed != nil:
			f.deferRow(ctx, j, j.owed)
		default:
			return true
		}
		return false
	}
	pin.tx = nil
	defer f.conns.release(pin)
	if s.event(j) != schema.EventAck {
		f.rollback(ctx, j.row, tx)
		return true
	}
	open, refused, err := s.ackTx(ctx, tx, j, false)
	if open {
		if broken := tx.Rollback(ctx); broken != nil { // the connection failed, not the settlement
			refused = false
			err = errors.Join(err, broken)
			pin.conn.Kill()
		}
	}
	switch {
	case err == nil:
		s.conclude(ctx, []*job{j})
	case errors.Is(err, errUntouched):
		if j.s.Err = s.lossReason(ctx, j.row); !errors.Is(j.s.Err, settle.ErrCancelled) {
			j.s.Err = fmt.Errorf("%w: %w", lostRow(s.source, j.row.id), err)
		}
	case refused:
		f.deferRow(ctx, j, s.wrapError(j, err))
	default:
		s.undo(ctx, j, err, s.run.run)
	}
	return false
}

// deferRow defers a row after its ack was rejected and its transaction rolled back. If the server
// accepts no writes, the row stays in flight and its next settlement defers it.
func (f *leaseTx) deferRow(ctx context.Context, j *job, why error) {
	s := f.s
	r := j.row
	j.owed = nil
	told, failed := s.tryDeferRow(ctx, s.run.run, r, why)
	if failed != nil {
		s.setRejection(j, failed)
		if !settle.IsRefused(j.s.Err) {
			j.owed = why
			s.quarantine.forget(r.id)
			return
		}
	}
	j.s.Err = told
}

// freed rolls back and returns the connection of a row whose lease was lost. Such a row is never
// settled.
func (f *leaseTx) freed(r *row) {
	pin := r.pinned
	if pin == nil { // it was only prefetched
		return
	}
	f.conns.freed(r)
	if !pin.reclaim() {
		return // returned when the handler finishes
	}
	pin.token <- struct{}{} // held only briefly
	defer pin.unlock()
	if tx := pin.tx; tx != nil {
		pin.tx = nil
		f.rollback(f.s.background, r, tx)
	}
	f.conns.release(pin)
}

// rollback rolls back a handler's transaction. If that takes long, closing the connection does the same.
func (f *leaseTx) rollback(ctx context.Context, r *row, tx driver.Tx) {
	limit := min(cmp.Or(f.s.shareOf(r).limit(0), database.PingTimeout), database.PingTimeout)
	if f.s.withLimit(ctx, limit, tx.Rollback) != nil {
		r.pinned.conn.Kill()
	}
}

var _ holder = (*leaseTx)(nil)
