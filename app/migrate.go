package app

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

var migrateBackoff = settle.Backoff{Base: 100 * time.Millisecond, Max: 2 * time.Second}

// Migrate creates and upgrades the tables for jobs, steps, schedules, shared limits and batches, and those
// that earlier calls of [App.ScheduleStore] and Router.Use need. more adds other tables, such as those of an
// outbox or an inbox.
//
// Replicas may call Migrate concurrently and while others run. After an interruption, call it again. If
// the tables are current, it changes nothing.
//
// Like Run, it waits up to Runtime.StartTimeout for an unavailable database. A wrong setting, such as
// the password, fails immediately.
func (a *App[Q]) Migrate(ctx context.Context, more ...sqlq.Migrations) error {
	if a.invalidPrefix != nil {
		return a.invalidPrefix
	}
	ctx = logs.With(ctx, a.Runtime.Logger)
	db := a.db.Database()
	sets := slices.Concat(a.Migrations(), more, a.storeMigrations())
	if batch.ChildrenOf(a.batches.Batches).IsUsed() {
		sets = append(sets, a.ChildMigrations())
	}
	if a.usesSignals.Load() {
		sets = append(sets, a.SignalMigrations())
	}
	timeout := cmp.Or(a.Runtime.StartTimeout, hook.DefaultStartTimeout)
	var deadline time.Time // of the retries; an index build can take longer
	retry := outage.Retry{
		Pause: func(try int) time.Duration { return min(time.Until(deadline), migrateBackoff.Delay(try)) },
		Retryable: func(err error) bool {
			deadline = cmp.Or(deadline, time.Now().Add(timeout))
			return isOutage(db, err) && time.Now().Before(deadline)
		},
		Log: &outage.Log{Failure: func(err error) {
			a.logger().Warn("database unavailable for the migration; retrying", "error", err, "start_timeout", timeout.String())
		}},
	}
	err := retry.Do(ctx, func(ctx context.Context) error { return db.Migrate(ctx, sets...) })
	if err == nil {
		a.declareEnqueued(ctx)
	}
	if ctx.Err() == nil && isOutage(db, err) {
		return fmt.Errorf("%w; the database was unavailable for %v: check its address, or raise Runtime.StartTimeout", err, timeout)
	}
	return err
}

// isOutage reports whether err shows a server that is unreachable or still starting.
func isOutage(db *engine.Database, err error) bool {
	malformedAddress := errors.As(err, new(*net.AddrError)) || errors.As(err, new(net.UnknownNetworkError))
	return db.Unavailable(err) && !db.Answered(err) && !malformedAddress
}

// Migrations returns the steps that Migrate applies, with one set per kind of table. To apply them with
// your own tool, pass them to [sqlq.Combine]. They omit what only some apps need, so that adding it renumbers
// nothing. Append a schedule store's Migrations, [App.ChildMigrations] or [App.SignalMigrations] yourself.
func (a *App[Q]) Migrations() []sqlq.Migrations {
	all := []sqlq.Migrations{a.db.Queue(a.table).Migrations(), a.Scheduler.Migrations(), a.Control.Migrations()}
	if a.table.Batch != "" {
		all = append(all, a.batches.Migrations())
	}
	// The table of steps joins the job table's set. A set of its own would renumber the tables that a program appends.
	if a.table.Batch != "" && a.table.Steps != "" && all[0] != nil {
		all[0] = slices.Concat(all[0], engine.StepRowsMigrations(engine.NewQueue(a.db.Database(), a.table)))
	}
	return all
}

// ChildMigrations returns the step that creates the table for child jobs. Migrate applies it after Router.Use of a
// job type.
func (a *App[Q]) ChildMigrations() sqlq.Migrations {
	return batch.ChildrenOf(a.batches.Batches).Migrations()
}

// SignalMigrations returns the step that builds the index of signals and mailbox messages. Migrate applies it after
// Router.Use of a signal or a mailbox. Without it, each wait reads the unread signals of all jobs.
func (a *App[Q]) SignalMigrations() sqlq.Migrations {
	return engine.SignalMigrations(engine.NewQueue(a.db.Database(), a.table))
}
