package batch

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/overtime"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file retries the calls of a handler during an outage. An error would cost its job an attempt
// and repeat its work. Other callers get the error, as they do from a queue's Publish.

var outagePauses = settle.Backoff{Min: 10 * time.Millisecond, Base: 50 * time.Millisecond, Max: time.Second}

// runOnPool is like run without a caller's transaction. For a handler, it repeats work while the
// database is unavailable. The handler's context ends with its lease.
func (bs *Batches) runOnPool(ctx context.Context, doing string, work func(*store) error) error {
	inHandler := ctx.Value(overtime.Key) != nil && ctx.Done() != nil
	for try := 1; ; try++ {
		err := bs.run(ctx, bs.db.DB, doing, work)
		if err == nil || !inHandler || settle.IsPermanent(err) || !bs.db.Unavailable(err) || !ctxtime.Sleep(ctx, outagePauses.Delay(try)) {
			return err
		}
	}
}

// commitOnce is like runOnPool, but calls work in a durable transaction that commits at most once.
// work inserts a part of the batch with the given key, which shows whether a commit without a reply
// has succeeded. If that remains unknown, the error matches [settle.ErrUnconfirmed].
func (b *Batch) commitOnce(ctx context.Context, doing, key string, work func(*store, engine.Execer) error) error {
	unsure := false
	committed := func(s *store) (bool, error) {
		if !unsure {
			return false, nil
		}
		return s.queryRow(ctx, s.db.DB, "SELECT 1 FROM "+s.parts+" WHERE batch_id = :id AND part_key = :key", schema.Args{"id": b.id, "key": key}, new(int))
	}
	err := b.bs.runOnPool(ctx, doing, func(s *store) error {
		if done, err := committed(s); done || err != nil {
			return err
		}
		failed := s.db.Commit(ctx, func(tx engine.Execer) error { return work(s, tx) })
		if failed == nil {
			return nil
		}
		// An earlier commit that was still in progress makes this transaction fail on the part's key.
		if done, err := committed(s); done || err != nil {
			return err
		}
		unsure = unsure || engine.IsUnsure(failed)
		return failed
	})
	if err != nil && unsure {
		return fmt.Errorf("%w: %w", settle.ErrUnconfirmed, err)
	}
	return err
}
