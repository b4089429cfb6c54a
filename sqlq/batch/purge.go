package batch

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file deletes finished batches.

const purgeRows = 100 // batches per search, and the most per transaction

// purgePosition is the last batch that a purge has tried to delete. The zero value is the beginning.
type purgePosition struct {
	purgepass.Pass
	finished int64
	id       string
}

// begin returns the context for one query or transaction. The service's purge first waits for its turn.
func (at *purgePosition) begin(ctx context.Context, s *store) (_ context.Context, end func()) {
	if at.OneRound {
		return context.WithTimeout(ctx, callTimeout)
	}
	return database.Admit(ctx, s.db, admission.Purge, s.Name(), callTimeout)
}

// purgeOld is one round of the service's purge.
func (at *purgePosition) purgeOld(ctx context.Context, s *store) (time.Duration, error) {
	every := min(max(s.options.Keep, s.options.Every), time.Minute)
	if at.NextRound(every) || at.CheapToRepeat() {
		*at = purgePosition{}
	}
	_, err := s.purge(ctx, s.options.Keep, at)
	return at.Pause(every), cmp.Or(err, at.Rejection)
}

// Purge deletes the batches that finished more than olderThan ago, and returns their number. It
// keeps the children of unfinished batches and the batches of child jobs whose parent exists, and deletes no jobs.
// The service calls it with
// Options.Keep.
//
// If a foreign key or trigger protects some batches, Purge deletes the others and returns the error.
func (bs *Batches) Purge(ctx context.Context, olderThan time.Duration) (deleted int64, err error) {
	if olderThan < 0 {
		return 0, bs.reject("Purge", fmt.Sprintf("%v is negative", olderThan), "pass the minimum age of the batches to delete")
	}
	err = bs.runOnPool(ctx, "purging batches", func(ctx context.Context, s *store) error {
		at := purgePosition{Pass: purgepass.Pass{OneRound: true}}
		n, err := s.purge(ctx, olderThan, &at)
		deleted += n
		return cmp.Or(err, at.Rejection)
	})
	return deleted, err
}

// purge deletes the old batches after a position, and advances it.
func (s *store) purge(ctx context.Context, age time.Duration, at *purgePosition) (deleted int64, err error) {
	for more := true; more && !at.Interrupted(); {
		var n int64
		err = database.Paced(ctx, s.db, func() (err error) {
			n, more, err = s.purgePage(ctx, age, at)
			return err
		})
		deleted += n
	}
	return deleted, err
}

// purgePage deletes up to purgeRows batches, and reports whether the purge should continue.
func (s *store) purgePage(ctx context.Context, age time.Duration, at *purgePosition) (deleted int64, more bool, err error) {
	const after = "b.finished_at >= :finished AND (b.finished_at > :finished OR b.id > :id)"
	find := fmt.Sprintf("SELECT b.id, b.finished_at FROM %s AS b WHERE %s AND b.finished_at <= %s - :age AND NOT (%s) AND NOT (%s) ORDER BY b.finished_at, b.id LIMIT %d",
		s.batches, after, s.side.Clock(), exists(s.batches+" AS p WHERE p.id = b.parent_id AND p.finished_at IS NULL"), s.keptForParent(), purgeRows)
	var ids []string
	var last int64
	search, end := at.begin(ctx, s)
	err = s.query(search, s.db.DB, find, schema.Args{"age": age.Microseconds(), "finished": at.finished, "id": at.id}, func(rows driver.Rows) error {
		ids = append(ids, "")
		return rows.Scan(&ids[len(ids)-1], &last)
	})
	end()
	if err != nil || len(ids) == 0 {
		return 0, false, err
	}
	op := database.Operation{DB: s.db, Name: "batch purge", Table: s.side.Name, Logger: s.logger(ctx)}
	errs := op.Apart(len(ids), s.purgeSize.Split(func(from, to int) error {
		ctx, end := at.begin(ctx, s)
		defer end()
		n, err := s.purgeSize.Measure(func() (int64, error) { return s.deleteBatches(ctx, ids[from:to]) })
		deleted += n
		return err
	}))
	for i, err := range errs {
		switch {
		case err == nil:
		case s.db.Refuses(err):
			at.Reject(fmt.Errorf("deleting batch %q: %w", ids[i], err))
		default:
			return deleted, false, err
		}
	}
	at.finished = last
	at.id = ids[len(ids)-1]
	return deleted, len(ids) == purgeRows, nil
}

// deleteBatches deletes batches and their parts in one transaction.
func (s *store) deleteBatches(ctx context.Context, ids []string) (deleted int64, err error) {
	err = database.CommitLimited(ctx, s.db, func(tx driver.Execer) (err error) {
		deleted, err = s.deleteBatchesIn(ctx, tx, ids)
		return err
	})
	if err != nil {
		return 0, err
	}
	return deleted, nil
}

func (s *store) deleteBatchesIn(ctx context.Context, tx driver.Execer, ids []string) (deleted int64, err error) {
	dependents := []string{s.parts}
	if s.child.checked.Load() {
		dependents = append(dependents, s.children)
	}
	for _, id := range ids {
		n, err := s.exec(ctx, tx, "DELETE FROM "+s.batches+" WHERE id = :id", schema.Args{"id": id})
		deleted += n
		for i := 0; err == nil && i < len(dependents); i++ {
			_, err = s.exec(ctx, tx, "DELETE FROM "+dependents[i]+" WHERE batch_id = :id", schema.Args{"id": id})
		}
		if err != nil {
			return 0, err
		}
	}
	return deleted, nil
}
