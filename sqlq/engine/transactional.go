package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// HandlerTx is a transaction for a handler. T is the driver's transaction type.
type HandlerTx[T any] struct {
	// Native is passed to the handler.
	Native T
	// Exec runs statements in the transaction.
	Exec Execer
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

// TxRules are a database's requirements for handlers that run in a transaction.
type TxRules struct {
	// OneAtATime is true if the transaction blocks all other writers. It requires one worker and a
	// Timeout under half the lease, which cannot be renewed meanwhile.
	OneAtATime bool
	// Conns provides the connections for handlers' transactions, from the same pool as
	// [Database].DB. Nil means that DB itself.
	Conns DB
}

// Transactional returns a source and a handler that run handle in a transaction which commits
// together with the settlement. T is the driver's transaction type. For a database with one writer,
// begin opens a transaction that outlives ctx. Otherwise begin is nil and handle receives
// [Tx.Native].
func Transactional[T any](q *Queue, rules TxRules, begin func(ctx context.Context) (HandlerTx[T], error),
	handle func(context.Context, T, *settle.Delivery) settle.Outcome,
) (settle.Source, settle.Handler) {
	source := &txSource{Queue: q, rules: rules}
	if begin != nil {
		source.begin = func(ctx context.Context) (*openTx, error) {
			h, err := begin(ctx)
			if err != nil {
				return nil, err
			}
			return &openTx{native: h.Native, exec: h.Exec, intact: h.Intact, undo: h.Undo, commit: h.Commit, rollback: h.Rollback, ended: h.Ended}, nil
		}
	}
	if handle == nil {
		return source, nil
	}
	return source, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		r, ok := d.Native.(*row)
		if ok {
			r.handler = &handlerContext{Context: ctx}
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
		return settle.Retry(fmt.Errorf("%s: the delivery has no transaction", q.Name()))
	}
}

// txSource is a queue whose deliveries have a transaction each.
type txSource struct {
	*Queue
	rules TxRules
	begin beginner
}

// Check implements settle.Source.
func (t *txSource) Check(r settle.Registration) error {
	if t.invalid != nil {
		return t.invalid
	}
	return errors.Join(t.rules.check(t.Queue, r), t.checkCap(r))
}

// Open implements settle.Source.
func (t *txSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if err := t.Check(r); err != nil {
		return nil, err
	}
	return t.open(ctx, r, t)
}

func (rules TxRules) check(q *Queue, r settle.Registration) error {
	if r.Batch > 1 {
		return refuse(q.Name(), "BatchSize", "a handler's transaction covers one message, not a batch", "remove BatchSize")
	}
	if !rules.OneAtATime {
		return nil
	}
	if r.Workers > 1 {
		return refuse(q.Name(), "Workers", fmt.Sprintf("%d handlers cannot run transactions concurrently, because the database has one writer", r.Workers), "set Workers to 1, or use Handle")
	}
	half := q.table.lease() / 2
	switch {
	case r.Timeout == 0:
		return refuse(q.Name(), "Timeout", "a handler's transaction blocks all other writers, including lease renewal", "set Timeout to under half the lease")
	case half > 0 && r.Timeout >= half:
		return refuse(q.Name(), "Timeout", fmt.Sprintf("%v is not under half the lease of %v, which cannot be renewed during the handler's transaction", r.Timeout, 2*half), "lower Timeout or raise Lease.For")
	}
	return nil
}
