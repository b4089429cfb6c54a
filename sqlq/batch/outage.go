package batch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/dberr"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file retries the calls of a handler during an outage. An error would cost its job an attempt
// and repeat its work. Other callers get the error, as they do from a queue's Publish.

// firstTryTimeout is long, because a try that reaches it loses its work, such as a large insert.
const firstTryTimeout = 30 * time.Second

var outagePauses = settle.Backoff{Min: 10 * time.Millisecond, Base: 50 * time.Millisecond, Max: time.Second}

// runOnPool is like run without a caller's transaction. For a handler, it repeats work while the
// database is unavailable. The handler's context ends with its lease.
func (bs *Batches) runOnPool(ctx context.Context, doing string, work func(context.Context, *store) error) error {
	try := func(ctx context.Context) error {
		return bs.run(ctx, bs.db.DB, doing, func(s *store) error { return work(ctx, s) })
	}
	inHandler := ctx.Value(hook.TimedHandlerKey) != nil && ctx.Done() != nil
	if !inHandler {
		return try(ctx)
	}
	retry := outage.Retry{
		Timeout:   firstTryTimeout,
		MayBeSlow: true,
		Pause:     outagePauses.Delay,
		Retryable: bs.retryable,
		Log: &outage.Log{
			Shared:   &bs.outageWarnings,
			Failure:  func(err error) { bs.logger(ctx).Warn("batch: database unavailable; retrying", "error", err) },
			Recovery: func(after time.Duration) { bs.logger(ctx).Info("batch: database recovered", "after", after) },
		},
	}
	return retry.Do(ctx, try)
}

func (bs *Batches) retryable(err error) bool {
	return errors.Is(err, outage.ErrTryTimeout) || !settle.IsPermanent(err) && dberr.Classify(bs.db.Dialect, err).Retryable()
}

// commitOnce is like runOnPool, but calls work in a durable transaction that commits at most once.
// work inserts a part of the batch with the given key, which shows whether a commit without a reply
// has succeeded. If that remains unknown, the error matches [settle.ErrUnconfirmed].
func (b *Batch) commitOnce(ctx context.Context, doing, key string, work func(context.Context, *store, engine.Execer) error) error {
	unsure := false
	committed := func(ctx context.Context, s *store) (bool, error) {
		if !unsure {
			return false, nil
		}
		return s.queryRow(ctx, database.Primary(s.db), "SELECT 1 FROM "+s.parts+" WHERE batch_id = :id AND part_key = :key", schema.Args{"id": b.id, "key": key}, new(int))
	}
	err := b.bs.runOnPool(ctx, doing, func(ctx context.Context, s *store) error {
		if done, err := committed(ctx, s); done || err != nil {
			return err
		}
		failed := database.CommitLimited(ctx, s.db, func(tx engine.Execer) error { return work(ctx, s, tx) })
		if failed == nil {
			return nil
		}
		// An earlier commit that was still in progress makes this transaction fail on the part's key.
		if done, err := committed(ctx, s); done || err != nil {
			return err
		}
		unsure = unsure || driver.IsUnsure(failed)
		return failed
	})
	if err != nil && unsure {
		return fmt.Errorf("%w: %w", settle.ErrUnconfirmed, err)
	}
	return err
}
