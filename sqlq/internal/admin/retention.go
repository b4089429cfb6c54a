package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ctxtime"
	"github.com/settlemq/settle/internal/logs"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/consume"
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
}

const (
	// retentionRetry is the longest pause after a failure, during which the runtime is not ready.
	retentionRetry = 5 * time.Second
	// A round continues where the previous one ended, because an old snapshot keeps the deleted rows
	// in the index. To find rows that were locked, spared or committed late, it starts at the beginning
	// after rewindRounds or rewindAfter, whichever comes first.
	rewindRounds = 60
	rewindAfter  = time.Hour
)

// progress is what the service keeps between its rounds.
type progress struct {
	processed, dead purgePosition
	rounds          int // since the last rewind
}

// nextRound counts a round that follows a pause of every, and rewinds the positions if that is due.
func (p *progress) nextRound(every time.Duration) {
	p.rounds++
	if p.rounds >= rewindRounds || time.Duration(p.rounds)*every >= rewindAfter {
		p.rounds = 0
		p.processed.time = nil
		p.dead.time = nil
	}
}

// Name implements [settle.Service].
func (r *retention) Name() string { return r.q.name + ": retention" }

// Serve implements [settle.Service].
func (r *retention) Serve(ctx context.Context, report func(error)) error {
	if err := r.check(); err != nil {
		return err
	}
	logs.Inherit(ctx, r.Logger)
	var failing outage.Memory
	var at progress
	var last []*purge // of the last full round; nil if it failed
	for started := false; ; at.nextRound(r.Every) {
		var purges []*purge
		var err error
		if !r.skipRound(ctx, last) {
			purges, err = r.prepare(ctx, &at, !started)
			last = purges
		}
		var config *settle.ConfigError
		switch {
		case started:
		case err == nil:
			started = true
			report(nil) // the first purge may take long
		case errors.As(err, &config) && !config.MayPass && ctx.Err() == nil:
			return err
		}
		for _, p := range purges {
			err = errors.Join(err, r.run(ctx, p))
		}
		if ctx.Err() != nil {
			return nil
		}
		report(err)
		pause := r.Every
		if err != nil {
			last = nil
			pause = min(pause, retentionRetry)
			if failing.Begins() {
				r.Logger.Error("retention failed; retrying", "service", r.Name(), "error", err)
			}
		} else if lasted := failing.Ends(); lasted > 0 {
			r.Logger.Info("retention recovered", "service", r.Name(), "after", lasted)
		}
		if !ctxtime.Sleep(ctx, pause) {
			return nil
		}
	}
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
	ctx, cancel := context.WithTimeout(ctx, purgeTimeout)
	defer cancel()
	if r.KeepDead > 0 {
		var dead *purge
		if err = r.checkDeadQueue(ctx); err == nil {
			dead, err = r.q.deadPurge(ctx, r.DeadLetter, r.KeepDead, &at.dead)
		}
		if err == nil {
			all = append(all, dead)
		}
	}
	if r.KeepProcessed > 0 {
		processed, failed := r.q.processedPurge(ctx, r.KeepProcessed, &at.processed)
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
	deleted, err := p.run(ctx)
	if deleted > 0 {
		r.Logger.Info("retention deleted rows", "service", r.Name(), "kind", p.kind, "rows", deleted, "older_than", p.age)
	}
	switch {
	case err != nil:
		return r.q.db.Dialect.Explain(r.Name(), fmt.Errorf("deleting %s: %w", p.kind, err))
	case p.rejection != nil, p.skipped > 0:
		r.Logger.Warn("retention skipped rows that the database would not delete", "service", r.Name(), "kind", p.kind, "error", cmp.Or[error](p.rejection, errDeleteSkipped))
	}
	return nil
}
