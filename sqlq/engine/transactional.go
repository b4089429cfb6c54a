package engine

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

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
	source := &txSource{Queue: q, Routes: hook.RoutesOf(handle), rules: rules, options: consume.NewTxOptions(rules.Conns, begin)}
	if handle == nil {
		return source, nil
	}
	return source, consume.TxHandler(q.name, handle)
}

// txSource is a queue with one transaction per delivery.
type txSource struct {
	*Queue
	hook.Routes
	rules   TxRules
	options *consume.TxOptions
}

// Check implements settle.Source.
func (t *txSource) Check(r settle.Registration) error {
	if t.invalid != nil {
		return t.invalid
	}
	return errors.Join(t.rules.check(t.Queue, r), t.consumable().CheckAttemptLimit(r))
}

// Open implements settle.Source.
func (t *txSource) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if err := t.Check(r); err != nil {
		return nil, err
	}
	if err := t.db.Isolation.Check(ctx); err != nil {
		return nil, t.db.Dialect.Explain(t.name, err)
	}
	if r.Timeout > 0 {
		r.Timeout = max(r.Timeout, r.JobTimeout) // the server's time limits must allow the longest transaction
	}
	return t.consumable().Open(ctx, r, t.options)
}

func (rules TxRules) check(q *Queue, r settle.Registration) error {
	if r.Batch > 1 {
		return schema.ConfigError(q.Name(), "BatchSize", "a handler's transaction covers one message, not a batch", "remove BatchSize")
	}
	if !rules.OneAtATime {
		return nil
	}
	if r.Workers > 1 {
		return schema.ConfigError(q.Name(), "Workers", fmt.Sprintf("%d handlers cannot run transactions concurrently, because the database has one writer", r.Workers), "set Workers to 1, or use Handle")
	}
	half := schema.LeaseOf(&q.table) / 2
	switch {
	case r.Timeout == 0:
		return schema.ConfigError(q.Name(), "Timeout", "a handler's transaction blocks all other writers, including lease renewal", "set Timeout to under half the lease")
	case half > 0 && r.Timeout >= half:
		return schema.ConfigError(q.Name(), "Timeout", fmt.Sprintf("%v is not under half the lease of %v, which cannot be renewed during the handler's transaction", r.Timeout, 2*half), "lower Timeout or raise Lease.For")
	case half > 0 && r.JobTimeout >= half:
		return schema.ConfigError(q.Name(), "job.Timeout", fmt.Sprintf("%v is not under half the lease of %v, which cannot be renewed during the handler's transaction", r.JobTimeout, 2*half), "lower it, raise Lease.For, or use a job.Router and write with job.StepTx")
	}
	return nil
}
