package batch

import (
	"context"
	"errors"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file stores marks: parts without a queue or members, whose key records a fact for tools. The key
// is a time at which the batch changed its state, or names a completion job.

// completionMark begins the key that holds the row id of a completion job.
const completionMark = "job:"

// addMark inserts a mark if it can. No batch depends on its marks, and a role that only closes or cancels
// batches has no INSERT privilege, so it returns an error only if tx has become unusable.
func (s *store) addMark(ctx context.Context, tx engine.Execer, id, key string) error {
	step, err := s.side.Step("INSERT INTO "+s.parts+" (batch_id, queue, part_key, added) VALUES (:id, '', :key, 0)", schema.Args{"id": id, "key": key})
	if err != nil {
		return err
	}
	if err := s.db.Within(ctx, tx, []driver.Step{step}, schema.Fragile, true); errors.Is(err, database.ErrTxAborted) {
		return err
	}
	return nil
}

// insertCompletions enqueues the completion jobs of a batch, and marks their row ids.
func (s *store) insertCompletions(ctx context.Context, tx engine.Execer, id string, msgs []settle.Message) error {
	receipts, err := s.jobs.EnqueueIn(ctx, tx, msgs...)
	for _, r := range receipts {
		if err == nil && r.ID != "" {
			err = s.addMark(ctx, tx, id, completionMark+r.ID)
		}
	}
	return err
}

// CompletionJobs returns the jobs that the batch enqueued when it finished, in their current state. It
// omits deleted jobs, and returns none for a batch that is unfinished or does not exist.
func (b *Batch) CompletionJobs(ctx context.Context) (jobs []sqlq.Info, err error) {
	err = b.bs.runOnPool(ctx, b.doing("reading the completion jobs of"), func(ctx context.Context, s *store) error {
		jobs = nil // an outage repeats this function
		keys, err := s.ids(ctx, "SELECT part_key FROM "+s.parts+" WHERE batch_id = :id AND queue = '' AND part_key LIKE :mark ORDER BY part_key",
			schema.Args{"id": b.id, "mark": completionMark + "%"})
		if err != nil {
			return err
		}
		for _, key := range keys {
			switch job, err := s.jobs.Get(ctx, strings.TrimPrefix(key, completionMark)); {
			case err == nil:
				jobs = append(jobs, job)
			case !errors.Is(err, sqlq.ErrNotFound):
				return err
			}
		}
		return nil
	})
	return jobs, err
}
