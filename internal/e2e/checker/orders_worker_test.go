package checker

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file has the handler of the orders. An order reserves its items, ships them, refunds if that has finally failed,
// and then awaits a signal. Its leafPart is the child that ships, and its middlePart calls that child.

// shipping is how an order ships, and learns of a failure.
type shipping int

const (
	inTriedStep     shipping = 1 + iota // job.Try with an attempt limit
	inTriedChild                        // job.Try around a call
	inChild                             // a call, whose error the handler checks
	inGrandchild                        // likewise, of a child that returns the error of its own call
	kindsOfShipping = iota
)

const (
	shipAttempts = 3
	// The results of an order's items exceed the Steps column several times.
	orderItems = 16
	itemSize   = 1 << 10
)

func (j flowJob) isOrder() bool { return j.Shipping != 0 }

// itemNumber is like number for the write of one item.
func (j flowJob) itemNumber(item int) int { return 2_000_000 + j.Flow*orderItems + item }

// isTransactional reports whether an item is reserved by a write in its step's transaction.
func isTransactional(item int) bool { return item%2 == 0 }

func (w *worker) recordEffect(kind history.Kind, j flowJob, count int) {
	w.journal.Record(history.Event{Kind: kind, Subject: j.part(rootPart).String(), Count: count})
}

func (w *worker) workOrder(ctx context.Context, j flowJob, run string) error {
	switch j.Part {
	case middlePart:
		return w.mapParts(ctx, "leaf", j.part(leafPart))
	case leafPart:
		_, err := job.Step(ctx, "ship", func(ctx context.Context) (struct{}, error) { return struct{}{}, settle.Permanent(w.ship(ctx, j)) })
		return err
	}
	if err := w.reserveItems(ctx, j, run); err != nil {
		return err
	}
	failure, err := w.tryShipping(ctx, j)
	if failure != nil {
		w.saw("failure", j, failure.Error())
		_, err = job.Step(ctx, "refund", func(ctx context.Context) (struct{}, error) {
			w.recordEffect(history.OrderRefunded, j, 0)
			ctxtime.Sleep(context.WithoutCancel(ctx), j.Work)
			return struct{}{}, nil
		})
	}
	if err != nil {
		return err
	}
	return w.awaitSignal(ctx, j)
}

// reserveItems runs one step for each item. Each result has the order's key, so that a deletion must remove it.
func (w *worker) reserveItems(ctx context.Context, j flowJob, run string) error {
	padding := j.key() + strings.Repeat("~", itemSize)
	for item := range orderItems {
		name := fmt.Sprint("item ", item)
		var result string
		var err error
		if isTransactional(item) {
			result, err = w.db.stepTx(ctx, name, func(ctx context.Context, tx engine.Execer) (string, error) {
				_, err := tx.Exec(ctx, fmt.Sprintf("INSERT INTO flow_effects (message) VALUES (%d)", j.itemNumber(item)))
				return run + padding, err
			})
		} else {
			result, err = job.Step(ctx, name, func(ctx context.Context) (string, error) {
				ctxtime.Sleep(context.WithoutCancel(ctx), j.Work/orderItems)
				return run + padding, nil
			})
		}
		if err != nil {
			return err
		}
		w.saw(name, j, strings.TrimSuffix(result, padding))
	}
	return nil
}

// tryShipping has the results of job.Try.
func (w *worker) tryShipping(ctx context.Context, j flowJob) (failure, err error) {
	switch j.Shipping {
	case inTriedStep:
		_, failure, err = job.Try(ctx, "ship", func(ctx context.Context) (struct{}, error) {
			w.recordEffect(history.OrderAttempt, j, shipAttempts)
			return struct{}{}, w.ship(ctx, j)
		}, job.MaxAttempts(shipAttempts))
		return failure, err
	case inTriedChild:
		_, failure, err = job.Try(ctx, "ship", func(ctx context.Context) (struct{}, error) {
			return struct{}{}, w.mapParts(ctx, "leaf", j.part(leafPart))
		})
		return failure, err
	case inChild:
		err = w.mapParts(ctx, "leaf", j.part(leafPart))
	default:
		err = w.mapParts(ctx, "middle", j.part(middlePart))
	}
	if errors.As(err, new(*job.ChildError)) {
		return err, nil
	}
	return nil, err
}

// ship fails in its first calls for an order, and ships in all later ones. A run that follows a final failure
// therefore ships the refunded order.
func (w *worker) ship(ctx context.Context, j flowJob) error {
	fails := w.nextStep(j.number()) < j.Failures
	ctxtime.Sleep(context.WithoutCancel(ctx), j.Work)
	if fails {
		return fmt.Errorf("%s: %w", j.key(), errScripted)
	}
	w.recordEffect(history.OrderShipped, j, 0)
	return nil
}
