// Package workflow is the interface between the waits of package job and the database that ends them. Package app
// implements it with batches and a queue for each signal, and package jobtest in memory. It also has the form of a
// signal, which the command and the web UI send too.
package workflow

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
)

// MaxChildren is the most children of one call.
const MaxChildren = 10_000

// ChildHeader holds the position of a child job in the arguments of its call, as a decimal number.
const ChildHeader = "x-settle-child"

// Host serves the handlers of one router. It is safe for concurrent use.
type Host interface {
	// Accept makes the process deliver a signal or the messages of a mailbox.
	Accept(Receiver)
	// UseChildren makes the process maintain child jobs.
	UseChildren()
	// ReadableFormat returns the newest format of steps that all live workers of the table read.
	ReadableFormat(ctx context.Context) int
	// Job returns the Job of a row. Its error matches errors.ErrUnsupported if the row's queue cannot have waits.
	Job(Origin) (Job, error)
}

// Link is embedded in a router, so that package app can set its Host without an exported field.
type Link struct{ host Host }

func (l *Link) link() *Link { return l }

// Connect sets the Host of a router, before its first use.
func Connect(router interface{ link() *Link }, host Host) { router.link().host = host }

// HostOf returns the Host of a router, or nil.
func HostOf(l *Link) Host { return l.host }

// Row is implemented by the Native value of a delivery from a queue table.
type Row interface{ Origin() Origin }

// Origin says where a delivery is stored.
type Origin struct {
	DB           any // an *engine.Database
	Table        sqlq.Table
	ID           string
	Created      time.Time      // by the database's clock, or zero
	HasDeadTable bool           // its dead letters move to another table
	Values       hook.RunValues // select the queue's own account, if a pool's hook selects one
}

// Job is the database's side of one running job. The Native value of a delivery may implement it too.
type Job interface {
	// Unread returns the job's first limit signals with one of the names, in the order of their row ids. Their
	// values are unchecked.
	Unread(ctx context.Context, names []string, limit int) ([]Signal, error)
	// Abandon makes the job's unread signals due, because the job is about to end. They then become dead letters.
	Abandon(ctx context.Context) error
	// IsOrdered reports whether the job blocks the other jobs of its key until it ends.
	IsOrdered() bool
	// Children returns the children of those batches that have finished, each list in any order. A batch that no
	// longer exists counts as finished.
	Children(ctx context.Context, batches []string) (map[string][]Child, error)
	// Start enqueues children as a new batch. The same transaction applies the result of prepare. A child
	// whose Priority is [InheritedPriority] gets that of the job.
	Start(ctx context.Context, children []settle.Message, prepare PrepareFunc) error
	// Renew is like Start for the children of a finished batch. It runs those again whose Revive is set.
	Renew(ctx context.Context, batch string, children []Child, prepare PrepareFunc) error
	// Finish only applies the result of prepare, which it calls without a batch.
	Finish(ctx context.Context, prepare PrepareFunc) error
}

// InheritedPriority is the priority of a child for which the program has set none.
const InheritedPriority = math.MinInt

// Final is a call whose outcome no longer changes. Its batch may be unfinished if an iteration has abandoned it.
type Final struct {
	Batch string
	// Failed has the children that the handler has seen without success. They leave the dead letters, keep their
	// errors, and never run again. The same holds for their descendants: a dead or cancelled grandchild must not
	// be redriven or resumed after the handler has compensated, and a pending one is cancelled.
	Failed []Child
	// Release reports that the parent no longer reads the children's rows, so they may be purged and erased.
	Release bool
}

// ErrChildRevived reports that a call is not over after all.
var ErrChildRevived = errors.New("a failed child job was redriven or resumed")

// ErrBelowCancelled reports that Start or Renew has changed nothing, because the job descends from a cancelled one.
var ErrBelowCancelled = errors.New("an ancestor of the job was cancelled")

// SnoozeNoter is implemented by the Native value of a test's delivery. A test skips a plain snooze, and the stored
// steps do not show one that happens beside a wait.
type SnoozeNoter interface{ NoteSnooze() }

// PrepareFunc returns the write that stores the id of a batch in its parent's steps. It is called at most once.
type PrepareFunc func(batch string) (Write, error)

// Write is a write of a job's steps, with the calls that it makes final. Its transaction fails with [ErrChildRevived]
// if a failed child of one of them is pending again, or has ended in another way.
type Write struct {
	Finals []Final
	// Store writes the steps, and may be called several times. tx is the argument for steplog.Store.Swap.
	Store func(ctx context.Context, tx any) error
}

// Child is the stored state of a child job.
type Child struct {
	ID      string
	Queue   string // for a dead letter, the queue that it came from
	Message settle.Message
	// Pending is true until the child has ended. Final is then how, or empty if that is unknown.
	Pending bool
	Final   sqlq.FinalState
	Cause   string
	Result  json.RawMessage
	// MayRevive reports that the child has failed, and that a resume of its parent runs it again.
	MayRevive bool
	// Revive selects the child for [Job].Renew.
	Revive bool
}
