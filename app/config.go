package app

import (
	"context"
	"log/slog"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
)

// Config configures an app. The zero value is ready to use. Only Logger, OnFailure, Telemetry and UI
// are valid without a database.
type Config struct {
	// Logger receives the logs of the runtime, its services and Migrate. Failed attempts are logged at
	// the Info level, throttled per job type. The default is slog.Default().
	Logger *slog.Logger
	// OnFailure passes failed attempts to an error reporter such as Sentry: errors, timeouts, panics and
	// failed commits, from every queue. Snoozes, drops and jobs that a shutdown cancels are not failures.
	//
	// It is called for one failure at a time, on a separate goroutine, so it cannot delay or change
	// a message. A panic in it is logged. ctx has the values of the handler's context, such as its
	// trace, and ends after 10 s. If 1,000 failures are waiting, further ones are dropped with a warning.
	// Run waits up to 2 s for the last calls.
	OnFailure func(ctx context.Context, f Failure)
	// Telemetry records metrics and traces. Set it to the result of settleotel.New.
	//
	// [New] also installs it as the database's publish middleware, so call New before the database is
	// used. If the database has middleware already, add Publishing to that list yourself. Do the same in
	// the Config of a broker.
	Telemetry Telemetry
	// UI configures the web UI. The app adds its own table, scheduler and batches.
	UI settleui.Options

	// TablePrefix separates this service's tables from the application's own, and from those of other
	// services in the database. With "billing_", they are billing_jobs, billing_jobs_steps,
	// billing_jobs_batches, billing_jobs_batch_parts, billing_schedules and billing_settle_control. It may
	// have up to 40 ASCII letters, digits and underscores.
	//
	// It also applies to a name in Table or Control, unless that name already begins with it. Changing
	// the prefix selects other tables, and moves no jobs.
	TablePrefix string
	// Table describes the table that all queues share. The default is sqlq.Jobs("jobs", ""). The app
	// sets GroupValue to each queue's name. The other tables are in the same Schema.
	Table sqlq.Table
	// KeepCompleted is how long a completed job and its record are kept. The default is seven days, and
	// [Forever] keeps them indefinitely.
	KeepCompleted time.Duration
	// KeepDead is how long a dead letter is kept in the table. By default it is kept indefinitely.
	KeepDead time.Duration
	// Control configures the shared pauses, limits and worker reports.
	Control control.Options
	// Batches configures job batches.
	Batches batch.Options
}

// Telemetry instruments an app. *settleotel.Telemetry implements it.
type Telemetry interface {
	Observe(rt *settle.Runtime)
	Publishing() []settle.PublishMiddleware
}

// databaseSetting returns the name of a field that is set and needs a database, or "".
func (c *Config) databaseSetting() string {
	switch {
	case c.TablePrefix != "":
		return "TablePrefix"
	case c.Table.Name != "":
		return "Table"
	case c.KeepCompleted != 0:
		return "KeepCompleted"
	case c.KeepDead != 0:
		return "KeepDead"
	case c.Control != control.Options{}:
		return "Control"
	case c.Batches != batch.Options{}:
		return "Batches"
	}
	return ""
}
