// Package batch groups jobs, and enqueues a completion job exactly once when all of them have ended.
//
//	a := app.New(db, app.Config{})
//	imports := a.Queue("imports", 8)
//	err := a.Migrate(ctx)
//
//	b, err := a.Batches(imports).Create(ctx, batch.OnFinish(ImportDone, Import{ID: 7}))
//	_, err = ImportRow.EnqueueMany(ctx, b, rows)
//	err = b.Close(ctx)
//
// Every running app finishes batches. Without the app, create the tables of [New], and pass its result
// to Runtime.Add.
//
// The jobs of a batch are its members. A batch finishes once it is closed and no member is waiting
// or running. The completion job reads the counts with [Finished].
//
// Each member's row stores the id of its batch. Settling a member updates no counter, so members do
// not wait for each other.
//
// With the context of a handler, a call that takes no transaction waits for an unavailable database
// until that context ends. See docs/batches.md for the rules on transactions and deploys.
package batch

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admin"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

var (
	// ErrNotFound reports that a batch does not exist. It may have been purged.
	ErrNotFound = errors.New("batch not found")
	// ErrFinished reports an attempt to add to a finished batch, or to cancel it.
	ErrFinished = errors.New("batch has already finished")
	// ErrCancelled reports an attempt to add to a batch that is being cancelled.
	ErrCancelled = errors.New("batch was cancelled")
	// ErrNoTable reports that a table for batches does not exist; see [Batches.CreateTable].
	ErrNoTable = errors.New("batch table does not exist")
)

// Queue is a queue of the postgres, mysql or sqlite package.
type Queue interface {
	Database() *engine.Database
	Table() sqlq.Table
}

// Options configures [Batches]. The zero value is valid.
type Options struct {
	// DeadTable names the table that members are dead-lettered to, if [settle.Options].DeadLetter is
	// a table. Without it, such members count as Unknown instead of Dead. Each batch stores the
	// value that it was created with. A dead-letter group needs no setting.
	DeadTable string
	// Keep is how long the service keeps a finished batch. The default is 7 days.
	Keep time.Duration
	// Every is the interval at which the service checks a page of closed batches. The default is 500 ms. A batch
	// does not wait for that if its last member ends in a process that runs the service. While the checks find
	// nothing to do, the interval grows up to tenfold, but not beyond 5 s.
	Every time.Duration
	// Control has the pauses, limits and workers that explain a [Stall]. It is only read. The default is the
	// control table with the default name, in the schema of the job table. The app sets its own.
	Control *control.Control
	// Logger receives the service's failures, and the outages that handlers wait for. The default is
	// the runtime's logger.
	Logger *slog.Logger
}

// Batches creates and finds the batches of one job table. It is also the [settle.Service] that
// finishes them. It is safe for concurrent use.
type Batches struct {
	db      *engine.Database
	jobs    *engine.Queue
	admin   *admin.Queue // of jobs
	options Options
	invalid error                 // the validation error, returned by every call
	cached  atomic.Pointer[store] // nil until first use

	polled, examined *surveys // by the poll that finishes batches, and by all other checks

	sweep   sweep
	quiet   quiet
	cancels chan struct{} // makes the service look for cancelling batches now
	child   childState

	outageWarnings           throttle.Gate
	postponeCheck, noteCheck outage.Check
	purgeSize                purgepass.Sizer
}

// New returns the batches of the table that jobs is in, which needs the columns of [sqlq.Jobs].
// Members and completion jobs go to the queue jobs, unless job.To names another queue of the table.
// New does no I/O, and invalid settings are reported by the first call. It panics if jobs is nil.
func New(jobs Queue, o Options) *Batches {
	bs := &Batches{db: jobs.Database(), jobs: engine.NewQueue(jobs.Database(), jobs.Table()), options: o}
	bs.admin = admin.Of(bs.jobs)
	bs.cancels = make(chan struct{}, 1)
	bs.polled = new(surveys)
	bs.examined = new(surveys)
	bs.options.DeadTable = schema.DeadName(o.DeadTable)
	bs.options.Keep = cmp.Or(o.Keep, 7*24*time.Hour)
	bs.options.Control = cmp.Or(o.Control, control.New(jobs, control.Options{Schema: jobs.Table().Schema}))
	bs.options.Every = cmp.Or(o.Every, 500*time.Millisecond)
	switch {
	case jobs.Table().Batch == "":
		bs.invalid = bs.reject("Table.Batch", "the job table has no column for the batch of a job", "describe the table with sqlq.Jobs")
	case o.Keep < 0:
		bs.invalid = bs.reject("Keep", fmt.Sprintf("%v is negative", o.Keep), "use a positive age, or zero for the default")
	case o.Every < 0:
		bs.invalid = bs.reject("Every", fmt.Sprintf("%v is negative", o.Every), "use a positive interval, or zero for the default")
	case strings.EqualFold(bs.options.DeadTable, jobs.Table().Name):
		bs.invalid = bs.reject("DeadTable", "it is the job table itself", "remove it; a dead-letter group needs no setting")
	}
	return bs
}

// Name implements [settle.Service].
func (bs *Batches) Name() string { return fmt.Sprintf("batch: table %q", bs.Table().Name) }

// Table returns the description of the job table.
func (bs *Batches) Table() sqlq.Table { return bs.jobs.Table() }

// Batch returns the batch with the given id. It does no I/O, so the batch need not exist.
func (bs *Batches) Batch(id string) *Batch { return &Batch{bs, id} }

// Of returns the batch that a delivery is a member of, or false if there is none. It does no I/O.
func (bs *Batches) Of(d *settle.Delivery) (*Batch, bool) {
	var row sqlq.Row
	if !d.As(&row) || row.Batch == "" || row.Table != bs.Table().Name {
		return nil, false
	}
	return bs.Batch(row.Batch), true
}

func (bs *Batches) reject(setting, reason, fix string) *settle.ConfigError {
	return schema.ConfigError(bs.Name(), setting, reason, fix)
}

// run calls work on ex, and adds the table and the operation to its error.
func (bs *Batches) run(ctx context.Context, ex engine.Execer, doing string, work func(*store) error) error {
	if ex == nil {
		return fmt.Errorf("%s: %s: the transaction is nil; pass one, such as postgres.Tx(tx)", bs.Name(), doing)
	}
	s, err := bs.open(ctx, ex)
	if err == nil {
		err = work(s)
	}
	return bs.explain(doing, err)
}

func (bs *Batches) explain(doing string, err error) error {
	switch {
	case err == nil, errors.As(err, new(*settle.ConfigError)), errors.As(err, new(*settle.PublishError)):
		return err
	case settle.IsPermanent(err):
		return fmt.Errorf("%s: %s: %w", bs.Name(), doing, err)
	}
	bs.cached.Store(nil) // a table may have changed
	return bs.db.Dialect.Explain(bs.Name(), fmt.Errorf("%s: %w", doing, err))
}

func (bs *Batches) logger(ctx context.Context) *slog.Logger {
	return logs.For(ctx, bs.options.Logger).With("service", bs.Name())
}
