package steplog

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// This file is the interface between a handler and the queue that stores its steps.

// ErrInTransaction rejects a step in a handler that has a transaction.
var ErrInTransaction = fmt.Errorf("steps cannot run in a transactional or inbox handler, because its rollback would not undo them (%w); "+
	"use a queue and a handler without a transaction, and write to the database in job.StepTx", errors.ErrUnsupported)

// Store reads and writes the steps of one delivery. Its errors match settle.ErrLeaseLost if the
// delivery no longer holds its job. Calls of its methods that do I/O must not overlap.
type Store interface {
	// Load returns the column. It may first store a seed and the given version for a job that has no steps.
	Load(ctx context.Context, version int) ([]byte, error)
	// LoadRows returns the Entry of each of the job's rows with the given [Rows].ID, in any order.
	LoadRows(ctx context.Context, rowsID string) ([][]byte, error)
	// CheckRows returns nil if the job can have rows, and otherwise an error that names the remedy.
	CheckRows(ctx context.Context) error
	// Seed returns the seed for a column that has none.
	Seed() string
	// Swap applies w if the column has the head that w expects, and returns the column's [Head]
	// afterwards. It writes in tx, an engine.Execer. If tx is nil, it commits before it returns. A cancelled job then
	// still keeps the write, and Swap returns its head together with the error.
	Swap(ctx context.Context, tx any, w *Write) (head string, err error)
	// Retryable reports whether err, which may be nil, is an outage or a rejected login that the lease
	// has outlasted so far.
	Retryable(err error) bool
	// LockLimit returns how long a step's transaction may be kept open by another step that waits for it.
	LockLimit() time.Duration
}

// Write is one change of a job's steps. All its parts commit together.
type Write struct {
	OldHead string // the [Head] that the column must have
	Column  string // the whole new column

	RowsID string   // see [Rows].ID
	Delete []string // the keys of the rows to delete, before Insert is applied
	Insert []Row

	// Taken is the row id of a signal that the write stores, or empty. That row is deleted.
	Taken string
}

// Head returns the [Head] of the new column.
func (w *Write) Head() string { return Head(w.Column) }

// Size returns the bytes of the texts that w sends.
func (w *Write) Size() int {
	size := len(w.OldHead) + len(w.Column)
	for _, key := range w.Delete {
		size += len(key)
	}
	for _, row := range w.Insert {
		size += len(row.Key) + len(row.Entry)
	}
	return size
}

// Limiter is implemented by a [Store] that knows how slow its database is.
type Limiter interface {
	// Limit is like [context.WithTimeout], but allows a slow database more time.
	Limit(ctx context.Context, length time.Duration) (context.Context, context.CancelFunc)
}

// Source is implemented by the Native value of a delivery that may have steps.
type Source interface {
	// StepStore returns the delivery's Store, or nil if its table has no Steps column.
	StepStore() Store
}

// Resumer is implemented by the Native value of a delivery whose job may expire and have steps.
type Resumer interface {
	// Resumed reports whether the job has an expiry, and had stored a step before this delivery.
	Resumed() bool
}

// Resumed reports whether native is a [Resumer] whose job was resumed. Such a job is not dropped as expired.
func Resumed(native any) bool {
	r, ok := native.(Resumer)
	return ok && r.Resumed()
}
