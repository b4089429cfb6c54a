package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file enqueues the due jobs of a store. One transaction claims a batch of rows, publishes their jobs
// and advances them. It does not wait for the application's transactions: a row whose unique key is locked
// fails, like one whose job is rejected. A batch that meets a lock is repeated with a probe of its keys, whose
// error names the rows at fault. After any other error that names none, a batch is repeated in parts, and a
// failed part row by row. The rows at fault then record their error instead of publishing.

const (
	storeBatchRows = 512
	storeBatchJobs = 1000 // a batch takes no further row once it has this many jobs
	// storePartRows is the size of a part. Its transaction must end long before PostgreSQL looks for a
	// deadlock, and have fewer savepoints than the 64 that PostgreSQL caches.
	storePartRows = 32
	// A publish may take storePublishTimeout, and storeJobTimeout more for each job.
	storePublishTimeout = 2 * time.Second
	storeJobTimeout     = 5 * time.Millisecond
	// lockedRetry is the longest backoff of a row whose key is locked, so that it misses no instant once the
	// key is free.
	lockedRetry = 4 * time.Second
	// blockedMemory is how long a worker expects further locks after it has met one. It outlasts a retry.
	blockedMemory = 2 * lockedRetry
	// storeWriterRest divides the duration of a full batch. The result is how long a single writer is then
	// left to other processes, which do not queue for it.
	storeWriterRest = 4
)

// storeMode is how a transaction publishes the jobs of its rows.
type storeMode int

const (
	wholeBatch storeMode = iota // together
	batchPart                   // together, after the batch has failed
	rowByRow                    // each row under a savepoint
)

// storeRound is the work on one batch, including its repetitions.
type storeRound struct {
	*storeWorker
	limit  int
	causes map[string]error // of the rows that are at fault, by name
	whens  storedWhens
	storeResult
}

// storeResult counts the rows whose changes have committed.
type storeResult struct {
	advanced, failed int
	more             bool // the batch was full
}

// storeBatch is one transaction.
type storeBatch struct {
	runs    []*rowRuns
	full    bool
	probed  bool // its publish has looked for all locked keys first
	skipped int  // jobs that were duplicates
}

// rowRuns is a claimed row that has been advanced in memory.
type rowRuns struct {
	row     *storedRow
	claimed storedRow // the row before that
	jobs    []settle.Message
}

func (b *storeBatch) names() (all []string) {
	for _, runs := range b.runs {
		all = append(all, runs.row.name)
	}
	return all
}

// round enqueues one batch of up to limit due rows.
func (w *storeWorker) round(ctx context.Context, claim storeClaim, limit int) (storeResult, error) {
	began := time.Now()
	r := &storeRound{storeWorker: w, limit: limit, causes: make(map[string]error), whens: storedWhens{}}
	err := r.enqueue(ctx, claim, wholeBatch)
	if r.more && w.db.OneWriter {
		ctxtime.Sleep(ctx, time.Since(began)/storeWriterRest)
	}
	return r.storeResult, err
}

// enqueue handles the rows of a claim. It returns only errors that no row has recorded.
func (r *storeRound) enqueue(ctx context.Context, claim storeClaim, mode storeMode) error {
	known := len(r.causes)
	b, err := r.try(ctx, claim, mode)
	r.more = r.more || b.full
	claim.names = b.names()
	if database.Blocked(r.db, err) {
		r.blockedAt.Store(new(time.Now()))
	}
	switch {
	case err == nil:
		r.count(ctx, b)
		return nil
	case len(claim.names) == 0, ctx.Err() != nil:
		return err
	case mode != rowByRow && r.blame(b, err):
		return r.enqueue(ctx, claim, mode)
	case mode == wholeBatch && !b.probed && database.Blocked(r.db, err): // the worker now expects locks, and so probes
		return r.enqueue(ctx, claim, wholeBatch)
	case len(claim.names) > storePartRows:
		return r.repeat(ctx, claim, err, storePartRows, batchPart)
	case mode != rowByRow:
		return r.repeat(ctx, claim, err, storePartRows, rowByRow)
	case len(r.causes) > known: // the transaction may succeed without those rows' jobs
		return r.enqueue(ctx, claim, rowByRow)
	case len(claim.names) > 1:
		return r.repeat(ctx, claim, err, 1, rowByRow)
	case r.causes[claim.names[0]] == nil:
		r.causes[claim.names[0]] = err
		return r.enqueue(ctx, claim, rowByRow)
	}
	return err
}

// blame adds the rows to r.causes whose jobs err names as uncommitted or rejected, and reports whether there are any.
func (r *storeRound) blame(b *storeBatch, err error) bool {
	var owners []string
	for _, runs := range b.runs {
		owners = append(owners, slices.Repeat([]string{runs.row.name}, len(runs.jobs))...)
	}
	known := len(r.causes)
	if partial, ok := errors.AsType[*settle.PublishError](err); ok && partial.Total == len(owners) {
		for i, cause := range settle.PublishErrors(partial, len(owners)) {
			switch {
			case errors.Is(cause, database.ErrKeyUncommitted):
				r.causes[owners[i]] = blockedError(cause)
			case settle.IsPermanent(cause):
				r.causes[owners[i]] = cause
			}
		}
	}
	return len(r.causes) > known
}

func blockedError(cause error) error {
	return fmt.Errorf("waiting for an open transaction that holds the unique key or a lock on the table: %w", cause)
}

// repeat repeats a claim that has failed with cause, in parts of a size.
func (r *storeRound) repeat(ctx context.Context, claim storeClaim, cause error, size int, mode storeMode) (err error) {
	known := len(r.causes)
	names := claim.names
	operation := database.Operation{DB: r.db, Name: "stored schedules", Table: r.tableName(), Logger: r.logger}
	operation.Failed(len(names), cause).Repeat(func() bool {
		for claim.names = range slices.Chunk(names, size) {
			failure := r.enqueue(ctx, claim, mode)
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
func (r *storeRound) try(ctx context.Context, claim storeClaim, mode storeMode) (*storeBatch, error) {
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
		began := time.Now()
		rows, now, err := t.claim(ctx, tx, claim, r.limit)
		if err != nil || len(rows) == 0 {
			return err
		}
		blockedAt := r.blockedAt.Load()
		contended := blockedAt != nil && time.Since(*blockedAt) < blockedMemory
		limits := patience(mode, contended, rows, max(time.Since(began), r.minClaimTime))
		b.probed = limits.Probe
		r.advance(b, rows, now)
		b.full = b.full || len(rows) == r.limit
		publishing, err := database.Impatient(ctx, r.db, tx, limits)
		if err != nil {
			return err
		}
		publish := func() error {
			if mode == rowByRow {
				return r.publishEach(ctx, publishing, b, now)
			}
			return r.publish(ctx, publishing, b, b.runs...)
		}
		if contended {
			err = database.WithoutLockWaits(ctx, r.db, tx, publish)
		} else {
			err = publish()
		}
		if err != nil {
			return err
		}
		return t.saveStates(ctx, tx, rows[:len(b.runs)])
	})
	if err == nil && slices.ContainsFunc(b.runs, func(runs *rowRuns) bool { return len(runs.jobs) > 0 }) {
		if shared, err := r.db.Shared(ctx); err == nil { // otherwise the consumers' polls find the jobs
			waking.Committed(shared)
		}
	}
	return b, err
}

// patience returns how long a transaction waits. Usually it outwaits a short transaction. If the worker has just
// met a lock, it may meet hundreds more, and waits as little as the speed of its claim allows. A row that is alone
// gets more time with each failure, because the target may only be slow.
func patience(mode storeMode, contended bool, rows []*storedRow, claiming time.Duration) database.Patience {
	p := database.Patience{Lock: time.Millisecond, Statement: 20*time.Millisecond + 4*claiming}
	if !contended {
		p.Lock += 50 * time.Millisecond
		p.Statement += time.Second
	}
	switch {
	case mode == wholeBatch:
		p.Search = time.Second + 4*claiming
		p.Probe = contended
	case len(rows) == 1:
		p.Statement <<= min(max(rows[0].failures, 0), 10)
	}
	return p
}

// advance changes claimed rows in memory, and adds those that fit to b.
func (r *storeRound) advance(b *storeBatch, rows []*storedRow, now time.Time) {
	var jobs int
	for _, row := range rows {
		runs := &rowRuns{row: row, claimed: *row}
		var invalid error
		runs.jobs, invalid = row.advance(r.whens.get(row.times), now)
		if cause := cmp.Or(r.causes[row.name], invalid); cause != nil {
			r.fail(runs, cause, now)
		}
		b.runs = append(b.runs, runs)
		if jobs += len(runs.jobs); jobs >= storeBatchJobs {
			b.full = true
			return
		}
	}
}

// fail makes a row record an error, and keep its instants. If Missed can drop instants, the backoff ends at the
// next one, so that each is tried.
func (r *storeRound) fail(runs *rowRuns, cause error, now time.Time) {
	r.causes[runs.row.name] = cause
	runs.jobs = nil
	next := runs.row.due
	*runs.row = runs.claimed
	runs.row.fail(cause, now)
	if next > now.UnixMicro() && Missed(runs.row.missed) != MissedAll {
		runs.row.due = min(runs.row.due, next)
	}
	if database.Classify(r.db, cause).Locked {
		runs.row.due = min(runs.row.due, now.Add(lockedRetry).UnixMicro())
	}
}

// publishEach publishes the jobs of each row under a savepoint, and lets the rows fail whose publish does.
func (r *storeRound) publishEach(ctx context.Context, tx driver.Execer, b *storeBatch, now time.Time) error {
	set, back, _ := r.db.Dialect.Savepoint("settle_schedule")
	statement := database.StatementContext(ctx, r.db)
	var saved bool // the transaction is at the savepoint
	for _, runs := range b.runs {
		if len(runs.jobs) == 0 {
			continue
		}
		if !saved {
			if _, err := tx.Exec(statement, set); err != nil {
				return err
			}
		}
		cause := r.publish(ctx, tx, b, runs)
		if saved = cause != nil; !saved {
			continue
		}
		if _, err := tx.Exec(statement, back); err != nil { // the transaction is lost
			if database.Blocked(r.db, cause) && runs.claimed.failures == 0 { // its retry is alone, and more patient
				r.fail(runs, cause, now)
			}
			return cause
		}
		r.fail(runs, cause, now)
	}
	return nil
}

// publish publishes the jobs of rows of b. Each retry gets more time, because the target may only be slow.
func (r *storeRound) publish(ctx context.Context, tx driver.Execer, b *storeBatch, all ...*rowRuns) error {
	jobs := make([]settle.Message, 0, len(all))
	rows := make([]*storedRow, 0, len(all))
	var failures int64
	for _, runs := range all {
		rows = append(rows, runs.row)
		jobs = append(jobs, runs.jobs...)
		failures = max(failures, runs.claimed.failures)
	}
	if len(jobs) == 0 {
		return nil
	}
	limit := time.Duration(failures+1) * (storePublishTimeout + time.Duration(len(jobs))*storeJobTimeout)
	ctx, cancel := database.Line(r.db).Limit(ctx, limit)
	defer cancel()
	var skipped int
	err := panics.Call("schedule: the To or a publish middleware of a store", func() (err error) {
		skipped, err = r.publishLinked(ctx, tx, rows, jobs)
		return err
	})
	switch {
	case err == nil:
		b.skipped += skipped
		return nil
	case database.Blocked(r.db, err):
		return blockedError(err)
	case ctx.Err() != nil:
		return fmt.Errorf("publishing timed out; look for a slow publish middleware or trigger: %w", err)
	}
	return err
}

// count adds a committed batch to the result, and logs its failed and skipped runs.
func (r *storeRound) count(ctx context.Context, b *storeBatch) {
	var failed []string
	for _, runs := range b.runs {
		cause := r.causes[runs.row.name]
		if cause == nil {
			r.advanced++
			continue
		}
		r.failed++
		if runs.claimed.failures > 0 || !database.Blocked(r.db, cause) { // most locks are gone by the first retry
			failed = append(failed, runs.row.name)
		}
	}
	if len(failed) > 0 {
		if total, allow := r.warnings.Add("failed", len(failed), throttle.Limits{Interval: logInterval, MaxKeys: 2}); allow {
			r.logger.ErrorContext(ctx, "schedule: stored schedule not enqueued; retrying", "schedule", failed[0], "total", total, "error", r.causes[failed[0]])
		}
	}
	if b.skipped > 0 {
		if total, allow := r.warnings.Add("skipped", b.skipped, throttle.Limits{Interval: time.Hour, MaxKeys: 2}); allow {
			r.logger.WarnContext(ctx, "schedule: stored runs skipped as duplicates", "table", r.tableName(), "total", total,
				"hint", "an earlier job holds the unique key; check the queue's workers, and that each schedule has its own key")
		}
	}
}
