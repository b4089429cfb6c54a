package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/chore"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/consume"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file is the service that purges rows by age. retention_purge.go finds and deletes the rows.

// Retention returns the service that deletes old processed rows and dead letters.
func (q *Queue) Retention(r sqlq.Retention) settle.Service {
	r.Logger = logs.OrInherited(r.Logger)
	if r.Every == 0 {
		r.Every = max(time.Second, min(time.Minute, cmp.Or(r.KeepProcessed, time.Minute), cmp.Or(r.KeepDead, time.Minute)))
	}
	return &retention{q: q, Retention: r}
}

// retention is the service of [Queue.Retention].
type retention struct {
	sqlq.Retention
	q         *Queue
	confirmed atomic.Bool // DeadLetter is known to name a dead-letter queue
	idleCheck outage.Check
	yields    func() bool // nil unless Until was called
}

// Until makes Serve return nil instead of starting a round once yields reports true. Package app calls it
// before Serve.
func (r *retention) Until(yields func() bool) { r.yields = yields }

// retentionRetry is the longest pause after a failure.
const retentionRetry = 5 * time.Second

// progress is what the service keeps between its rounds. A round continues where the previous one
// ended, because an old snapshot keeps the deleted rows in the index, and protected rows are expensive.
type progress struct{ processed, dead purgePosition }

// nextRound begins a round. Once a pass has expired, the next one starts at the beginning, to find the
// rows that were locked, protected, spared or committed late.
func (p *progress) nextRound(every time.Duration) {
	for _, at := range []*purgePosition{&p.processed, &p.dead} {
		if at.NextRound(every) {
			*at = purgePosition{ranges: at.ranges}
		}
	}
}

// Name implements [settle.Service].
func (r *retention) Name() string { return symptom.RetentionName(r.q.name) }

// Serve implements [settle.Service].
func (r *retention) Serve(ctx context.Context, report func(error)) (unusable error) {
	if err := r.check(); err != nil {
		return err
	}
	logs.Inherit(ctx, r.Logger)
	var at progress
	var last []*purge // of the last full round; nil if it failed
	var started bool
	chore.Chore{
		AtStart: true, Logger: r.Logger.With("service", r.Name()),
		Log: chore.Messages{Level: slog.LevelError, Failed: "retention failed; retrying", Recovered: "retention recovered"},
	}.Run(ctx, func(ctx context.Context, round *chore.Round) (err error) {
		if r.yields != nil && r.yields() {
			round.Last = true
			return nil
		}
		var purges []*purge
		first := !started
		if !r.skipRound(ctx, last) {
			purges, err = r.prepare(ctx, &at, first)
			last = purges
		}
		var config *settle.ConfigError
		switch {
		case started:
		case err == nil:
			started = true
			report(nil) // the first purge may take long
		case errors.As(err, &config) && !config.Transient && ctx.Err() == nil:
			round.Last = true
			unusable = err
			return nil
		}
		if first && r.skipRound(ctx, purges) {
			purges = nil
		}
		for _, p := range purges {
			err = errors.Join(err, r.run(ctx, p))
		}
		if ctx.Err() == nil {
			report(symptom.Tolerate(errors.Join(err, r.reportProtected(round.Findings, &at))))
		}
		round.Pause = min(at.processed.Pause(r.Every), at.dead.Pause(r.Every))
		if err != nil {
			last = nil
			round.Pause = min(round.Pause, retentionRetry)
		}
		at.nextRound(r.Every)
		return err
	})
	return unusable
}

// reportProtected lists the rows that the current passes have had to keep. A few are a warning. If they
// are so many that they slow the purge, it returns them as the service's error instead.
func (r *retention) reportProtected(reporter *symptom.Reporter, at *progress) error {
	var err error
	if why := errors.Join(at.processed.Rejection, at.dead.Rejection); why != nil {
		err = fmt.Errorf("%s: %w; let the foreign key or trigger allow the deletion, as with ON DELETE SET NULL, or keep the rows for longer", r.Name(), why)
	}
	if max(at.processed.Rejected, at.dead.Rejected) >= purgepass.MaxRejected {
		reporter.Set()
		return err
	}
	reporter.Warn(r.Name(), "Some old rows cannot be deleted.", err)
	return nil
}

func (r *retention) invalid(setting, reason, fix string) error {
	return schema.ConfigError(r.Name(), setting, reason, fix)
}

// check validates the settings without I/O.
func (r *retention) check() error {
	t := &r.q.table
	switch {
	case r.q.invalid != nil:
		return r.q.invalid
	case r.KeepProcessed < 0:
		return r.invalid("KeepProcessed", fmt.Sprintf("%v is negative", r.KeepProcessed), "use a positive age, or zero to keep processed rows")
	case r.KeepDead < 0:
		return r.invalid("KeepDead", fmt.Sprintf("%v is negative", r.KeepDead), "use a positive age, or zero to keep dead letters")
	case r.Every < 0:
		return r.invalid("Every", fmt.Sprintf("%v is negative", r.Every), "use a positive interval, or zero for the default")
	case r.KeepProcessed == 0 && r.KeepDead == 0:
		return r.invalid("KeepProcessed", "no age is set, so nothing would be deleted", "set KeepProcessed or KeepDead, or remove the service")
	case r.KeepProcessed > 0 && t.ProcessedAt == "":
		return r.invalid("KeepProcessed", "the table has no ProcessedAt column, so processed rows are already deleted", "set Table.ProcessedAt, or remove KeepProcessed")
	case r.KeepDead == 0:
		return nil
	case schema.DeadName(r.DeadLetter) == "":
		return r.invalid("DeadLetter", "KeepDead is set without a dead-letter queue", "use the name in Options.DeadLetter")
	case r.deadKey() == r.q.key:
		return r.invalid("DeadLetter", "it is the queue itself, so live messages would be deleted", "use the name in Options.DeadLetter")
	case !recordsDeadTime(t):
		return r.invalid("KeepDead", "dead letters have no age, because no RetryAfter column records when they were dead-lettered",
			"set Table.RetryAfter, and write the current time to it in a custom Statements.DeadLetter")
	}
	return nil
}

func (r *retention) deadKey() schema.QueueKey {
	return schema.DeadKey(r.q.table, r.q.db.Dialect, r.DeadLetter)
}

// prepare reads the tables and returns their purges. If the dead letters cannot be purged, it still
// returns the purge of processed rows. first adds the checks that run only at start.
func (r *retention) prepare(ctx context.Context, at *progress, first bool) (all []*purge, err error) {
	class := admission.Purge
	if first { // readiness waits for it
		class = admission.Chore
	}
	err = database.ReadTable(ctx, r.q.db, &r.q.table, fmt.Sprint("retention ", first), class, func(ctx context.Context, db driver.DB) (err error) {
		ctx, cancel := database.Line(r.q.db).Limit(ctx, purgeTimeout)
		defer cancel()
		all, err = r.purges(ctx, db, at, first)
		return err
	})
	return all, err
}

// purges is the part of prepare that reads db.
func (r *retention) purges(ctx context.Context, db driver.DB, at *progress, first bool) (all []*purge, err error) {
	if r.KeepDead > 0 {
		var dead *purge
		if err = r.checkDeadQueue(ctx); err == nil {
			dead, err = r.q.deadPurge(ctx, db, r.DeadLetter, r.KeepDead, &at.dead)
		}
		if err == nil {
			all = append(all, dead)
		}
	}
	if r.KeepProcessed > 0 {
		processed, failed := r.q.processedPurge(ctx, db, r.KeepProcessed, &at.processed)
		err = errors.Join(err, failed)
		if failed == nil {
			all = append(all, processed)
		}
	}
	switch {
	case first && err != nil:
		return nil, err
	case first:
		for _, p := range all {
			if !p.indexed(ctx) {
				r.Logger.Warn("retention scans a table without an index", "service", r.Name(), "table", p.l.Name, "hint", "call Migrate or run the SQL that Diff returns for that table")
			}
		}
	}
	return all, err
}

// checkDeadQueue rejects a DeadLetter that may name a live queue. The rows cannot show that: a
// retry that has been due for a long time looks like a dead letter.
func (r *retention) checkDeadQueue(ctx context.Context) error {
	shared, err := r.q.db.Shared(ctx)
	switch {
	case err != nil:
		return r.q.db.Dialect.Explain(r.Name(), err)
	case consume.Consumes(shared, r.deadKey()):
		return r.invalid("DeadLetter", fmt.Sprintf("%q is a live queue, which this process consumes", r.DeadLetter), "use the name in Options.DeadLetter, or remove KeepDead")
	case !r.confirmed.Load() && !deadletter.IsQueueName(r.DeadLetter) && !consume.DeadLettersTo(shared, r.q.key, r.deadKey()):
		return r.invalid("DeadLetter", fmt.Sprintf(`%q may be a live queue: no subscription in this process has it as its DeadLetter, and it does not end in "dead" or "dlq"`, r.DeadLetter),
			"use the name in Options.DeadLetter, and add the service to the runtime that consumes the queue")
	}
	r.confirmed.Store(true) // the subscription may be reconnecting next time
	return nil
}

// run runs a purge and logs its result.
func (r *retention) run(ctx context.Context, p *purge) error {
	p.background = true
	rejected := p.start.Rejected
	deleted, err := p.run(ctx)
	if deleted > 0 {
		r.Logger.Info("retention deleted rows", "service", r.Name(), "kind", p.kind, "rows", deleted, "older_than", p.age)
	}
	switch {
	case err != nil:
		return r.q.db.Dialect.Explain(r.Name(), fmt.Errorf("deleting %s: %w", p.kind, err))
	case p.start.Rejected > rejected, p.skipped > 0:
		if p.start.Rejection == nil {
			p.start.Rejection = fmt.Errorf("deleting %s: %w", p.kind, errDeleteSkipped)
		}
		r.Logger.Warn("retention skipped rows that the database would not delete", "service", r.Name(), "kind", p.kind, "error", p.start.Rejection)
	}
	return nil
}
