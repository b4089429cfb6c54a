package app

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// DB is a database returned by postgres.Open, mysql.Open or sqlite.Open, or by their Wrap.
type DB[Q Queue] interface {
	Database() *engine.Database
	Queue(t sqlq.Table) Q
}

// Queue is *postgres.Queue, *mysql.Queue or *sqlite.Queue.
type Queue interface {
	sqlq.Queue
	sqlq.Browser
	schedule.Target
	// Resume returns a dead or cancelled job to the queue, with its stored steps; see [engine.Queue.Resume].
	Resume(ctx context.Context, id string) error
	Database() *engine.Database
	Retention(r sqlq.Retention) settle.Service
}

// App runs jobs from a database, and consumes from brokers. Q is the database's queue type, as in
// *app.App[*postgres.Queue]. Its methods are safe for concurrent use.
//
// [Base] provides Router, Runtime, Consume, UI, Health and Run.
type App[Q Queue] struct {
	*Base
	// Scheduler enqueues periodic jobs. Its Add and Remove offer more than [App.Schedule].
	Scheduler *schedule.Scheduler
	// Control has the pauses and limits that all processes share.
	Control *control.Control

	db      DB[Q]
	table   sqlq.Table // with a placeholder as its GroupValue
	prefix  string
	keep    ages
	batches *batchService
	format  *readableFormat

	explicitKeep  ages     // keep without its default
	invalidPrefix error    // returned by Migrate and Run
	unretained    sync.Map // the queues whose missing retention was logged or is intended

	queuesMu sync.Mutex // guards queues
	queues   map[string]*consumed

	enqueued    enqueuedQueues
	usesSignals atomic.Bool // the router has a signal or a mailbox
}

// New returns an app that keeps its jobs in db. It does no I/O: call [App.Migrate] to create the tables.
// It panics if db is nil or Config.UI is invalid.
func New[Q Queue](db DB[Q], c Config) *App[Q] {
	a := &App[Q]{db: db, table: jobTable(c), prefix: c.TablePrefix, queues: make(map[string]*consumed), format: newReadableFormat()}
	a.explicitKeep = ages{c.KeepCompleted, c.KeepDead}
	a.keep = a.explicitKeep
	if a.table.ProcessedAt != "" { // other tables delete a job when it completes
		a.keep.completed = cmp.Or(c.KeepCompleted, defaultKeepCompleted)
	}
	jobs := db.Queue(a.table)
	c.Control.Schema = cmp.Or(c.Control.Schema, a.table.Schema)
	c.Control.Table = tableprefix.Apply(c.TablePrefix, cmp.Or(c.Control.Table, control.DefaultTable), control.DefaultTable)
	a.Scheduler = &schedule.Scheduler{DB: db, TableSchema: a.table.Schema}
	if c.TablePrefix != "" {
		a.Scheduler.Table = c.TablePrefix + tableprefix.Schedules
	}
	// a.Control needs the runtime, whose UI needs the batches, so they read the same table through another value.
	a.batches = newBatchService(jobs, c.Batches, control.New(db, control.Options{Schema: c.Control.Schema, Table: c.Control.Table}))
	a.batches.sweep = a.sweepSteps

	c.UI.Tables = append(slices.Clip(c.UI.Tables), jobs)
	c.UI.Schedulers = append(slices.Clip(c.UI.Schedulers), a.Scheduler)
	if a.table.Batch != "" {
		c.UI.Batches = append(slices.Clip(c.UI.Batches), a.batches.Batches)
	}
	a.Base = newBase(c)
	a.ownTable = a
	workflow.Connect(a.Router, workflowHost[Q]{a})
	if err := tableprefix.Check(c.TablePrefix); err != nil {
		a.invalidPrefix = &settle.ConfigError{
			Source: "app", Setting: "Config.TablePrefix", Reason: err.Error(),
			Fix: `use a prefix such as "billing_"; for a schema, set Config.Table.Schema`,
		}
		a.reject(a.invalidPrefix)
	}
	c.Control.Runtime = a.Runtime
	a.Control = control.New(db, c.Control)
	a.Runtime.Control = a.Control
	a.Runtime.Add(a.Scheduler)
	if a.table.Batch != "" || c.Batches != (batch.Options{}) {
		a.Runtime.Add(a.batches)
	}
	if d := db.Database(); c.Telemetry != nil && len(d.Middleware) == 0 {
		d.Middleware = c.Telemetry.Publishing()
	}
	return a
}

// jobTable returns the description of the app's table.
func jobTable(c Config) sqlq.Table {
	t := c.Table
	if reflect.ValueOf(t).IsZero() {
		t = sqlq.Jobs(tableprefix.Jobs, "")
	}
	if t.Name != "" { // a missing name stays an error
		t.Name = tableprefix.Apply(c.TablePrefix, t.Name, tableprefix.Jobs)
	}
	t.Group = cmp.Or(t.Group, "queue")
	t.GroupValue = "default"
	return t
}

// Schedule enqueues a periodic job on a queue, or on an outbox for a broker. Every replica may make the
// same call: each run is enqueued once. Get message from a job type's Periodic method. The target may also
// be the result of a broker's Jobs method, where a failure can leave several copies of a run, with one ID.
//
// Schedule may be called while the app runs. An invalid entry fails Run, or is logged if Run has begun.
func (a *App[Q]) Schedule(name string, when schedule.When, to schedule.Target, message func(at time.Time) settle.Message) {
	if err := a.Scheduler.Add(schedule.Entry{Name: name, When: when, To: to, Message: message}); err != nil {
		a.reject(err)
	}
}
