package schedule

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file decides when a process enqueues the jobs of a store, and reports what it cannot enqueue. Rows
// that have failed are retried on a separate goroutine, so that they delay no others.

const (
	storePoll   = time.Second           // the longest time between polls, which find the changes of other processes
	storeGather = 50 * time.Millisecond // the pause after a small batch, so that later runs share a transaction
	storeCheck  = 15 * time.Second      // between counts of the schedules that need attention
	// A slow count is followed by a pause that is storeCheckRest times as long, up to maxStoreCheck.
	storeCheckRest = 100
	maxStoreCheck  = 2 * time.Minute
	// Due rows that are locked are tried again after firstLocked, and the delay doubles up to lastLocked.
	firstLocked = 200 * time.Millisecond
	lastLocked  = 2 * time.Second
	// storeRetryRows is how many failed rows are retried in each storePoll, as long as none succeeds.
	storeRetryRows = 2 * storePartRows
)

var _ settle.Service = (*Store)(nil)

// storeWorker is the state of one call of Serve.
type storeWorker struct {
	*Store
	db       *database.Database
	logger   *slog.Logger
	retries  chan time.Time // receives the database's time when a retry is due
	warnings throttle.Keyed
	ids      idSupport
	locked   lockedRows // only enqueueDue uses it

	blockedAt atomic.Pointer[time.Time] // when a batch last failed for a lock; nil if none has

	// minClaimTime is the shortest duration that a claim counts as, which the time limits of its publish follow.
	// It is zero except in tests that must not reach those limits.
	minClaimTime time.Duration
}

// lockedRows lets polls and claims pass over the due rows that other transactions have locked. The server
// would otherwise read them all for each batch.
type lockedRows struct {
	before time.Time     // a claim has taken every row that was due before then, unless it was locked
	delay  time.Duration // until the next try; zero if no row is left
	until  time.Time     // the time of that try, on this process's clock
}

// from returns the earliest due time that the next poll and claim consider. It is zero for all rows.
func (l *lockedRows) from() time.Time {
	if time.Now().Before(l.until) {
		return l.before
	}
	return time.Time{}
}

// observe plans the next try after a poll of all rows.
func (l *lockedRows) observe(o storeOutlook) {
	if o.due.IsZero() || o.due.After(o.now) || o.due.After(l.before) {
		l.delay = 0
		return
	}
	l.delay = min(max(2*l.delay, firstLocked), lastLocked)
	l.until = time.Now().Add(l.delay)
}

// Serve implements [settle.Service]. It enqueues each instant once, in the transaction that advances its
// schedule. Any number of processes may run it, and at least one must.
//
// Serve returns a [*settle.ConfigError] if the table is unusable at start. Other failures are logged and
// retried. The schedules that [Store.Problems] counts are one of the runtime's symptoms. After a successful
// start, only an unreachable database fails [settle.Runtime.Ready].
func (s *Store) Serve(ctx context.Context, report func(error)) error {
	t, err := s.describe()
	switch {
	case err != nil:
		return err
	case s.To == nil:
		return t.Reject("To", "must not be nil", "set it to a queue or an outbox")
	case s.inTx:
		return t.Reject("In", "a store in a transaction cannot be served", "serve the store on which In was called")
	}
	w := &storeWorker{Store: s, db: t.DB, logger: logs.For(ctx, nil), retries: make(chan time.Time, 1)}
	err = w.checkTable(ctx)
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && !config.Transient && ctx.Err() == nil {
		return err
	}
	var loops sync.WaitGroup
	loops.Go(func() { w.retryFailed(ctx) })
	loops.Go(func() { w.reportProblems(ctx) })
	w.enqueueDue(ctx, report)
	loops.Wait()
	return nil
}

// checkTable runs a claim that matches no row, and so checks the columns and the privileges.
func (w *storeWorker) checkTable(ctx context.Context) error {
	ctx, end := database.Admit(ctx, w.db, admission.Chore, w.tableName(), defaultLockTimeout)
	defer end()
	return w.commit(ctx, "checking the table", func(ctx context.Context, t *storeTable, tx driver.Execer) error {
		_, _, err := t.claim(ctx, tx, storeClaim{due: time.Unix(0, 0)}, 1)
		return err
	})
}

// enqueueDue polls and enqueues until ctx ends.
func (w *storeWorker) enqueueDue(ctx context.Context, report func(error)) {
	var opened bool
	chore.Chore{
		AtStart: true, Backoff: backoff.Delay, Logger: w.logger.With("table", w.tableName()),
		Log: chore.Messages{Level: slog.LevelError, Failed: "schedule: store failed; retrying", Recovered: "schedule: store recovered"},
	}.Run(ctx, func(ctx context.Context, round *chore.Round) error {
		from := w.locked.from()
		outlook, err := w.poll(ctx, from)
		if err == nil {
			if !opened {
				report(nil) // a restart may meet a bad row in its first batch
			}
			opened = true
			round.Pause, err = w.act(ctx, from, outlook)
			if w.locked.delay > 0 {
				round.Pause = min(round.Pause, time.Until(w.locked.until))
			}
		}
		switch {
		case ctx.Err() != nil:
		case err != nil && opened && database.Reachable(ctx, w.db):
			report(symptom.Tolerate(err))
		default:
			report(err)
		}
		return err
	})
}

func (w *storeWorker) poll(ctx context.Context, from time.Time) (outlook storeOutlook, err error) {
	ctx, end := database.Admit(ctx, w.db, admission.Poll, w.tableName(), callTimeout)
	defer end()
	err = w.read(ctx, "polling", func(ctx context.Context, t *storeTable, ex driver.Execer) (err error) {
		outlook, err = t.poll(ctx, ex, from)
		return err
	})
	return outlook, err
}

// act enqueues one batch if rows are due, and returns the time until the next poll.
func (w *storeWorker) act(ctx context.Context, from time.Time, outlook storeOutlook) (pause time.Duration, err error) {
	if !outlook.retry.IsZero() && !outlook.retry.After(outlook.now) {
		select {
		case w.retries <- outlook.now:
		default:
		}
	}
	if from.IsZero() {
		w.locked.observe(outlook)
	}
	if outlook.due.IsZero() {
		return storePoll, nil
	}
	if outlook.due.After(outlook.now) {
		return min(outlook.due.Sub(outlook.now), storePoll), nil
	}
	done, err := w.round(ctx, storeClaim{from: from, due: outlook.now}, storeBatchRows)
	if from.IsZero() && (done.more || err != nil) { // rows may be left that are not locked
		w.locked = lockedRows{}
	}
	switch {
	case done.more && done.advanced+done.failed > 0:
		return 0, nil // an error recurs once the other rows are done
	case err == nil && !done.more:
		w.locked.before = outlook.now
	}
	return storeGather, err
}

var storeRetryTask = outage.Task{Name: "retrying stored schedules", Effect: "schedules that have failed are not enqueued"}

// retryFailed retries a few failed rows in each storePoll, and whole batches while they succeed. A failure
// that concerns all rows therefore causes little load, however many there are.
func (w *storeWorker) retryFailed(ctx context.Context) {
	var check outage.Check
	for {
		select {
		case <-ctx.Done():
			return
		case now := <-w.retries:
			for limit, more := storeRetryRows, true; more; limit = storeBatchRows {
				done, err := w.round(ctx, storeClaim{failing: true, due: now}, limit)
				check.Record(ctx, w.logger, storeRetryTask, err)
				more = done.more && done.advanced > 0
				if done.advanced == 0 {
					ctxtime.Sleep(ctx, storePoll)
				}
			}
		}
	}
}

// reportProblems passes the schedules that need attention to the runtime as one finding, until ctx ends.
func (w *storeWorker) reportProblems(ctx context.Context) {
	// Each severity has its own start, so that an old warning does not make a brief failure urgent.
	since := make(map[string]time.Time)
	chore.Chore{
		Every: storeCheck, Logger: w.logger, Name: "counting the problems of stored schedules", Effect: "they are not reported",
	}.Run(ctx, func(ctx context.Context, round *chore.Round) error {
		ctx, end := database.Admit(ctx, w.db, admission.Chore, w.tableName(), callTimeout)
		defer end()
		count, example, err := w.Problems(ctx)
		round.Pause = min(max(storeCheck, storeCheckRest*time.Since(round.Began)), maxStoreCheck)
		switch {
		case err != nil: // the last finding stays
		case count == 0:
			clear(since)
			round.Findings.Set()
		default:
			severity := symptom.StoreSeverity(example.Err != nil || example.Overdue)
			if severity != symptom.Urgent {
				delete(since, symptom.Urgent)
			}
			since[severity] = cmp.Or(since[severity], time.Now())
			round.Findings.Set(symptom.Finding{
				Kind: symptom.Service, Severity: severity, Source: w.Name(), Since: since[severity],
				Text: symptom.StoreText(count, example.Name), Err: cmp.Or(example.Problem(), errors.New("it has just changed")),
			})
		}
		return err
	})
}
