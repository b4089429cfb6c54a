package job

import (
	"context"
	"fmt"
	"reflect"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/sqlq"
)

// Returning is a job type whose arguments are a T and whose result is an R. Create it with [Type.Returns]. It has
// the methods of [Type], and those below replace the ones that involve the result.
type Returning[T, R any] struct{ *Type[T] }

// Returns declares the result of a job type, so that the compiler checks its handler and its readers:
//
//	var Render = job.Define[Report]("report.render").Returns[URL]()
//
// The result is stored as JSON, in at most 1 MiB. Returns panics if JSON cannot restore an R.
func (t *Type[T]) Returns[R any]() *Returning[T, R] {
	if err := checkType(reflect.TypeFor[R](), false); err != nil {
		reject(t.name, "Returns", err.Error(), "use another type for the result")
	}
	return &Returning[T, R]{t}
}

// Work is like [Type.Work] for a handler that returns the job's result. The result is stored with the ack, and has
// the errors of [SetResult]. If the queue keeps no record, the job fails with [ErrNoRecord] before the handler runs.
func (t *Returning[T, R]) Work(r Routes, handler func(ctx context.Context, args T, d *settle.Delivery) (R, error)) {
	if handler == nil {
		t.Type.Work(r, nil)
	}
	t.Type.Work(r, func(ctx context.Context, args T, d *settle.Delivery) error {
		return storeResult(ctx, func() (R, error) { return handler(ctx, args, d) })
	})
}

// WorkTx is like [Returning.Work] for a handler that runs in the transaction; see [WorkTx].
func (t *Returning[T, R]) WorkTx[Tx any](r *TxRouter[Tx], handler func(ctx context.Context, tx Tx, args T, d *settle.Delivery) (R, error)) {
	if handler == nil {
		WorkTx(r, t.Type, nil)
	}
	WorkTx(r, t.Type, func(ctx context.Context, tx Tx, args T, d *settle.Delivery) error {
		return storeResult(ctx, func() (R, error) { return handler(ctx, tx, args, d) })
	})
}

// storeResult calls a handler and sets its result.
func storeResult[R any](ctx context.Context, handle func() (R, error)) error {
	x, err := executionOf(ctx)
	if err != nil {
		return fmt.Errorf("job: its type has a result, but %w", err)
	}
	result, err := handle()
	if err != nil {
		return err
	}
	encoded, err := jsonvalue.Marshal(result)
	return x.keepResult(result, encoded, err)
}

// Result is [Result] for a job of this type.
func (t *Returning[T, R]) Result(ctx context.Context, queue sqlq.Queue, id string) (R, error) {
	return Result[R](ctx, queue, id)
}

// Wait is [Wait] for a job of this type. In a handler, use [Returning.Call], which holds no worker.
func (t *Returning[T, R]) Wait(ctx context.Context, queue sqlq.Queue, id string) (R, error) {
	return Wait[R](ctx, queue, id)
}
