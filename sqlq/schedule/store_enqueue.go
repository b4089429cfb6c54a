package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/panics"
	"github.com/settlemq/settle/internal/throttle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file enqueues the due jobs of a store. One transaction claims a batch of rows, publishes their jobs
// and advances them. If it fails, it is repeated in parts, until the rows at fault are known. Those rows
// then record their error instead of publishing.

const (
	storeBatchRows = 512
	storeBatchJobs = 1000 // a batch takes no further row once it has this many jobs
	// storeParts is the number of parts of a failed batch. Halves would wait for a lock more often.
	storeParts = 16
	// A publish may take storePublishTimeout, and storeJobTimeout more for each job. It may be waiting for
	// a unique key that an open transaction holds, while the other rows of its batch wait too.
	storePublishTimeout = 2 * time.Second
	storeJobTimeout     = 5 * time.Millisecond
	// storeWriterRest divides the duration of a full batch. The result is how long a single writer is then
	// left to other processes, which do not queue for it.
	storeWriterRest = 4
)

// storeRound is the work on one batch, including its repetitions.
type storeRound struct {
	*storeWorker
	causes map[string]error // of the rows that are at fault, by name
	storeResult
}

// storeResult counts the rows whose changes have committed.
type storeResult struct {
	advanced, failed int
	more             bool // the batch was full
}

// storeBatch is one transaction.
type storeBatch struct {
	names  []string // of the rows that it handles
	jobs   []settle.Message
	owners []string // the name of each job's row
	failed []string // the rows that record an error
	full   bool
	tries  int64 // the most failures of a row, plus one
	report schema.PublishReport
}

// round enqueues one batch of due rows.
func (w *storeWorker) round(ctx context.Context, claim storeClaim) (storeResult, error) {
	began := time.Now()
	r := &storeRound{storeWorker: w, causes: make(map[string]error)}
	err := r.enqueue(ctx, claim)
	if r.more && w.db.OneWriter {
		ctxtime.Sleep(ctx, time.Since(began)/storeWriterRest)
	}
	return r.storeResult, err
}

// enqueue handles the rows of a claim. It returns only errors that no row has recorded.
func (r *storeRound) enqueue(ctx context.Context, claim storeClaim) error {
	b, err := r.try(ctx, claim)
	r.more = r.more || b.full
	switch {
	case err == nil:
		r.count(ctx, b)
		return nil
	case len(b.names) == 0, ctx.Err() != nil:
		return err
	case r.blame(b, err):
		claim.names = b.names
		return r.enqueue(ctx, claim)
	case len(b.names) == 1:
		return err
	}
	return r.enqueueParts(ctx, claim, b.names, err)
}

// blame adds the rows that have caused err to r.causes, and reports whether it has found any.
func (r *storeRound) blame(b *storeBatch, err error) bool {
	known := len(r.causes)
	if len(b.names) == 1 && r.causes[b.names[0]] == nil {
		r.causes[b.names[0]] = err
	} else if partial, ok := errors.AsType[*settle.PublishError](err); ok && partial.Total == len(b.jobs) {
		for i, cause := range settle.PublishErrors(partial, len(b.jobs)) {
			if settle.IsPermanent(cause) {
				r.causes[b.owners[i]] = cause
			}
		}
	}
	return len(r.causes) > known
}

// enqueueParts repeats a batch that has failed with cause in parts.
func (r *storeRound) enqueueParts(ctx context.Context, claim storeClaim, names []string, cause error) (err error) {
	known := len(r.causes)
	operation := database.Operation{DB: r.db, Name: "stored schedules", Table: r.tableName(), Logger: r.logger}
	operation.Failed(len(names), cause).Repeat(func() bool {
		for claim.names = range slices.Chunk(names, (len(names)+storeParts-1)/storeParts) {
			failure := r.enqueue(ctx, claim)
			err = cmp.Or(failure, err)
			if failure != nil && (ctx.Err() != nil || !database.Reachable(ctx, r.db)) {
				break
			}
		}
		return err == nil && len(r.causes) == known
	})
	return err
}

// try runs one transaction. The batch is valid after an error too.
func (r *storeRound) try(ctx context.Context, claim storeClaim) (*storeBatch, error) {
	call := admission.Call{Class: admission.App}
	if located, ok := r.To.(interface{ Place() settle.Place }); ok {
		call.Table = tableOf(located.Place().Queue)
	}
	line := database.Line(r.db)
	limited, cancel := line.Limit(line.As(ctx, call), callTimeout)
	defer cancel()
	waking := &database.HandlerContext{Context: limited} // notes the queues that receive jobs
	b := new(storeBatch)
	err := r.commit(waking, "enqueuing", func(ctx context.Context, t *storeTable, tx driver.Execer) error {
		b = new(storeBatch)
		rows, now, err := t.claim(ctx, tx, claim, storeBatchRows)
		if err != nil || len(rows) == 0 {
			return err
		}
		rows = r.advance(b, rows, now)
		if err := r.publish(ctx, tx, b); err != nil {
			return err
		}
		return t.saveStates(ctx, tx, rows)
	})
	if err == nil && len(b.jobs) > 0 {
		if shared, err := r.db.Shared(ctx); err == nil { // otherwise the consumers' polls find the jobs
			waking.Committed(shared)
		}
	}
	return b, err
}

// advance changes claimed rows in memory, and adds their jobs to b. It returns the rows that fit into b.
func (r *storeRound) advance(b *storeBatch, rows []*storedRow, now time.Time) []*storedRow {
	whens := storedWhens{}
	for _, row := range rows {
		if len(b.jobs) >= storeBatchJobs {
			break
		}
		b.names = append(b.names, row.name)
		b.tries = max(b.tries, row.failures+1)
		var jobs []settle.Message
		cause := r.causes[row.name]
		if cause == nil {
			jobs, cause = row.advance(whens.get(row.times), now)
		}
		if cause != nil {
			r.causes[row.name] = cause
			b.failed = append(b.failed, row.name)
			row.fail(cause, now)
		}
		b.jobs = append(b.jobs, jobs...)
		b.owners = append(b.owners, slices.Repeat([]string{row.name}, len(jobs))...)
	}
	b.full = len(rows) == storeBatchRows || len(b.jobs) >= storeBatchJobs
	return rows[:len(b.names)]
}

// publish publishes the jobs of b. Each retry gets more time, because the target may only be slow.
func (r *storeRound) publish(ctx context.Context, tx driver.Execer, b *storeBatch) error {
	if len(b.jobs) == 0 {
		return nil
	}
	limit := time.Duration(b.tries) * (storePublishTimeout + time.Duration(len(b.jobs))*storeJobTimeout)
	ctx, cancel := database.Line(r.db).Limit(schema.WithReport(ctx, &b.report), limit)
	defer cancel()
	err := panics.Call("schedule: the To or a publish middleware of a store", func() error { return r.To.PublishIn(ctx, tx, b.jobs...) })
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("publishing timed out; look for an open transaction that holds the unique key or locks the table: %w", err)
	}
	return err
}

// count adds a committed batch to the result, and logs its failed and skipped runs.
func (r *storeRound) count(ctx context.Context, b *storeBatch) {
	r.failed += len(b.failed)
	r.advanced += len(b.names) - len(b.failed)
	if len(b.failed) > 0 {
		if total, allow := r.warnings.Add("failed", len(b.failed), throttle.Limits{Interval: logInterval, MaxKeys: 2}); allow {
			r.logger.ErrorContext(ctx, "schedule: stored schedule not enqueued; retrying", "schedule", b.failed[0], "total", total, "error", r.causes[b.failed[0]])
		}
	}
	if skipped := int(b.report.Skips.Load()); skipped > 0 {
		if total, allow := r.warnings.Add("skipped", skipped, throttle.Limits{Interval: time.Hour, MaxKeys: 2}); allow {
			r.logger.WarnContext(ctx, "schedule: stored runs skipped as duplicates", "table", r.tableName(), "total", total,
				"hint", "an earlier job holds the unique key; check the queue's workers, and that each schedule has its own key")
		}
	}
}
