// Package control pauses and limits queues across all processes of a service. It works with every
// source, including the brokers. Its state is one table in PostgreSQL, MySQL, MariaDB or
// SQLite; there is no leader and no further server.
//
// An app with a database obeys the table. Any process can change the pause and the limits at run time,
// as can the settle command and the web UI:
//
//	a := app.New(db, app.Config{})
//	a.Queue("orders", 8)
//	err := a.Migrate(ctx)
//
//	err = a.Control.SetLimit(ctx, "orders", control.Limit{Concurrency: 20})
//	err = a.Control.SetLimit(ctx, "orders", control.Limit{By: control.ByHeader("tenant"), Concurrency: 2, Rate: 5})
//	err = a.Control.PauseUntil(ctx, "orders", time.Now().Add(time.Hour))
//	err = a.Control.PauseKey(ctx, "orders", control.KeyPause{By: control.ByKey, Key: "acme"})
//
// Without the app, create the table of [New], and set Runtime.Control to its result in every process.
//
// # Names
//
// A queue's state is stored under its control name, which [NameOf] returns: the name of a RabbitMQ queue,
// "topic/subscription" on Pulsar, "topic/group" on Kafka, and "table", "table/group" or "schema:table/group"
// for a queue table.
//
// Every method also takes a plain name, which is the group of a table, or the topic. A name that a consumer
// uses as its control name always means that queue. A plain name that fits several queues is a
// [*settle.ConfigError]. A change to a name that fits none is stored, and applies to the first queue that
// starts with that name. A name may have up to 16 KiB. See docs/shared-limits.md.
//
// # Guarantees
//
// Changes take effect within 2 s and survive restarts. Waiting for a limit spends no attempt.
//
// A process leases concurrency permits and renews the lease while it uses them. The limit is never
// exceeded while leases hold. The permits of a killed process return when its lease ends. If a
// process cannot renew, it cancels its handlers' contexts with [settle.ErrPermitLost] before then.
//
// While the database is unavailable, queues with a limit wait and report the error in their status.
// Other queues continue, and paused queues stay paused.
//
// # Workers and history
//
// Each process also reports its workers and the activity of its queues, in one write every 10 s.
// [Control.Fleet] lists the processes and the conditions that need attention, and [Control.History]
// returns the last hour, day or week. A failed report does not affect consuming.
//
// Use one Control per process, because each reports separately. The reports have these costs:
//
//   - A delivery is counted in memory. A killed process loses the counts since its last report, and the
//     last report of a clean stop delays the return of Run by at most 2 s.
//   - One process reads each queue's depth, and another takes over after 15 s without a reading. A
//     process starts such queries for at most 1 s per report, so very many queues are read less often.
//   - The history has at most 384 rows, which grow with the number of queues and job types. Each listed
//     process adds one row. Other processes delete it, so the last workers stay listed while nothing runs.
//
// All times come from the database's clock. On SQLite, a report waits for the write lock, so a
// transaction that holds the lock for more than 15 s can make a process appear lost.
//
// See docs/shared-limits.md for fairness between keys, and docs/ui.md for the reports.
//
// # Limits of the list of problems
//
//   - Each process judges what it has seen. After a restart, a failing type is listed again only after
//     its next failed attempt.
//   - On Pulsar, only messages that a worker has received are judged. On Kafka, records behind a
//     snoozed one are not.
//   - On a broker, the kind "restarting" needs a Message.ID, and "limited" misses the messages that
//     wait in delay queues.
//   - The command cannot see a schedule that has never started.
//   - A broker cannot count the messages of a paused key, so while its queue has some, it is reported as
//     stalled only if its handlers hang.
//
// If a queue's row in the control table is invalid, running processes keep its earlier pause and limits.
// A process that starts pauses that queue until you correct or delete the row.
//
// # Terms in the source code
//
// A turn is the time in which one process has precedence at a scarce limit. At a rate limit, the
// process has reserved the next tokens (turn.go). At a concurrency limit, it keeps its permit before it
// yields to another (usage.go). In backlog_shared.go, a turn is a lock that is held during a query.
package control

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/gather"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// DefaultTable is the default of Options.Table.
const DefaultTable = "settle_control"

const (
	defaultLease = 15 * time.Second
	minLease     = 500 * time.Millisecond
)

// DB is a database returned by postgres.Open, mysql.Open or sqlite.Open.
type DB interface{ Database() *engine.Database }

// Options configures a [Control]. The zero value is ready to use.
type Options struct {
	// Table is the name of the table. The default is [DefaultTable]. Queues with the same name share
	// their state, so use separate tables for unrelated brokers, or set the sources' ControlName.
	Table string
	// Schema is the table's schema or database. If it is empty, the connection's default applies.
	Schema string
	// Lease is how long a killed process keeps its concurrency permits. Running handlers survive a
	// database outage of at least a third of it. The default is 15 s and the minimum 500 ms.
	// It is doubled while statements take more than a tenth of it, and at least 500 ms.
	Lease time.Duration
	// Logger receives warnings and errors. The default is the Logger of the runtime that uses the
	// Control, or slog.Default().
	Logger *slog.Logger
	// Version identifies the program in [Worker]. The default is the version of the main module, which
	// go build derives from the commit.
	Version string
	// DisableReports keeps this process from recording its workers and the history of its queues.
	DisableReports bool
	// Runtime lets names resolve to the runtime's queues before they have started. The app sets it.
	Runtime *settle.Runtime
}

// Control reads and changes the shared state of queues, and implements [settle.Control]. It is safe
// for concurrent use, and several runtimes may share it.
type Control struct {
	store   store
	lease   time.Duration
	logger  *slog.Logger
	runtime *settle.Runtime // nil without Options.Runtime
	invalid error           // the validation error, returned by every call
	poller  poller
	reports reports
	samples latestSamples
	checked atomic.Bool // the warnings about the pool were logged
	unknown sync.Map    // the unknown names that were logged

	joining gather.Group[struct{}, *registration]

	useRegistry

	sourceCheck, useCheck, declareCheck, pauseCheck, shareCheck, listCheck, insertCheck, pendingCheck outage.Check
}

var _ settle.Control = (*Control)(nil)

// New returns the control that is stored in db. It does no I/O. Invalid options are reported by
// Runtime.Run, or by the first call that uses the table.
//
// Renewing permits needs a connection. If handlers can exhaust the pool of db, pass a DB with its own pool.
func New(db DB, o Options) *Control {
	c := &Control{
		store: store{Table: table.Table{
			Schema: o.Schema, Name: cmp.Or(o.Table, DefaultTable), Kind: "control", Columns: columns, ErrMissing: ErrNoTable,
		}},
		samples: latestSamples{turn: make(chan struct{}, 1)},
		lease:   cmp.Or(o.Lease, defaultLease),
		runtime: o.Runtime,
		logger:  logs.OrInherited(o.Logger),
	}
	c.useRegistry = c.newRegistry()
	c.reports.disabled = o.DisableReports
	c.reports.version = o.Version
	c.store.Source = fmt.Sprintf("control: table %q", c.store.Name)
	if db != nil {
		c.store.DB = db.Database()
	}
	switch {
	case c.store.DB == nil:
		c.invalid = c.store.Reject("db", "it is nil", "pass the result of postgres.Open, mysql.Open or sqlite.Open")
	case strings.ContainsRune(o.Schema+o.Table, 0):
		c.invalid = c.store.Reject("Table", "the name contains a NUL byte", "remove it")
	case c.lease < minLease:
		c.invalid = c.store.Reject("Lease", fmt.Sprintf("%v is too short", c.lease), fmt.Sprintf("use at least %v, or zero for %v", minLease, defaultLease))
	}
	return c
}

// Schema returns the SQL that CreateTable runs. It is empty if the options are invalid.
func (c *Control) Schema() string {
	if c.invalid != nil {
		return ""
	}
	return c.store.create() + ";\n"
}

// Migrations returns the table's schema as versioned steps for a migration tool.
func (c *Control) Migrations() sqlq.Migrations {
	if c.invalid != nil {
		return database.NoMigrations(c.store.DB, c.invalid)
	}
	return c.store.Migrations(c.store.create())
}

// CreateTable creates the table if it is missing. If it exists, CreateTable needs no CREATE
// privilege and only checks its columns.
func (c *Control) CreateTable(ctx context.Context) error {
	if c.invalid != nil {
		return c.invalid
	}
	return c.store.Create(ctx, func(driver.Execer) ([]string, error) { return []string{c.store.create()}, nil })
}
