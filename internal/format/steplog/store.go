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

// Store reads and writes the column of one delivery. Its errors match settle.ErrLeaseLost if the
// delivery no longer holds its job. Calls of Load and Swap must not overlap.
type Store interface {
	// Load returns the column. It may first store a seed for a job that has no steps.
	Load(ctx context.Context) ([]byte, error)
	// Seed returns the seed for a column that has none.
	Seed() string
	// Swap writes a revision if the column has the head that its patch expects, and returns the column's [Head]
	// afterwards. It writes in tx, an engine.Execer. If tx is nil, it commits before it returns. A cancelled job then
	// still keeps the revision, and Swap returns its head together with the error.
	Swap(ctx context.Context, tx any, next *Revision) (head string, err error)
	// Retryable reports whether err, which may be nil, is an outage or a rejected login that the lease
	// has outlasted so far.
	Retryable(err error) bool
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
