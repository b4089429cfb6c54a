package database

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file lets a transaction of settle's own publish without waiting for the application's transactions.
// While it waits, it delays its other work, and deadlocks with a transaction that needs one of its locks.

// Patience limits the waits of a transaction.
type Patience struct {
	// Lock limits each wait for a lock, on a server that can do so precisely.
	Lock time.Duration
	// Statement limits each statement on other servers, where a publish detects a locked unique key without
	// waiting, but not a locked gap. The transaction is lost if that time passes.
	Statement time.Duration
	// Search, if set, lets a publish call [UncommittedKeys], and limits the time of that. The search needs a
	// second connection, which a small pool may not have.
	Search time.Duration
	// Probe lets [UncommittedKeys] also try the lock of each key. That costs about as much as the publish, so it is
	// for a caller that has just met a lock.
	Probe bool
}

// lockWaitLimiter is a dialect with a statement that limits the lock waits of the rest of a transaction.
type lockWaitLimiter interface {
	LockTimeoutStep(time.Duration) driver.Step
}

// lockWaitDecliner is a dialect some of whose servers can fail instead of waiting for a lock. The setting
// belongs to the session.
type lockWaitDecliner interface {
	DeclineLockWaits() (set, restore string)
}

// stepPatience is added to [Patience.Statement] for each step whose end cannot be observed.
const stepPatience = time.Millisecond

// rowPatience is added to [Patience.Statement] for each row that a statement may handle.
const rowPatience = 200 * time.Microsecond

// impatientTx is the result of [Impatient].
type impatientTx struct {
	driver.Tx
	Patience // without durations if the server limits the waits
}

// Impatient returns tx with limits on its waits, which may last until it ends. [Blocked] recognizes the error
// of a publish that reaches a limit. A database with one writer has no waits within a transaction.
func Impatient(ctx context.Context, db *Database, tx driver.Execer, p Patience) (driver.Execer, error) {
	ours, ok := tx.(driver.Tx)
	if !ok || db.OneWriter {
		return tx, nil
	}
	if d, ok := db.Dialect.(lockWaitLimiter); ok {
		return impatientTx{ours, Patience{Probe: p.Probe}}, tx.Batch(ctx, []driver.Step{d.LockTimeoutStep(p.Lock)})
	}
	return impatientTx{ours, p}, nil
}

// WithoutLockWaits calls work. If the server can, its statements in tx fail instead of waiting for a lock, and
// tx stays usable.
func WithoutLockWaits(ctx context.Context, db *Database, tx driver.Execer, work func() error) error {
	d, ok := db.Dialect.(lockWaitDecliner)
	if !ok {
		return work()
	}
	set, restore := d.DeclineLockWaits()
	if _, err := tx.Exec(ctx, set); err != nil {
		return err
	}
	err := work()
	_, unrestored := tx.Exec(ctx, restore) // if ctx has ended, the connection is discarded
	return cmp.Or(err, unrestored)
}

// IsImpatient reports whether tx comes from [Impatient]. A publish in it runs the guards that keep it from
// waiting for a key. It pins no duplicate, because tx has none of the application's changes.
func IsImpatient(tx driver.Execer) bool {
	_, ok := tx.(impatientTx)
	return ok
}

// ForRows returns tx with the patience for statements that handle n rows each.
func ForRows(tx driver.Execer, n int) driver.Execer {
	if t, ok := tx.(impatientTx); ok && t.Statement > 0 {
		t.Statement += time.Duration(n) * rowPatience
		return t
	}
	return tx
}

// Batch gives up if no result arrives for [Patience.Statement], so a long batch needs no more patience.
func (t impatientTx) Batch(ctx context.Context, steps []driver.Step) error {
	if t.Statement == 0 {
		return t.Tx.Batch(ctx, steps)
	}
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	var stalled *time.Timer
	limit := t.Statement // until the next result
	steps = slices.Clone(steps)
	for i, step := range slices.Backward(steps) {
		if next := limit; step.Rows != nil {
			steps[i].Rows = func(rows driver.Rows) error {
				stalled.Reset(next)
				return step.Rows(rows)
			}
			limit = t.Statement
		}
		limit += stepPatience
	}
	stalled = time.AfterFunc(limit, cancel)
	defer stalled.Stop()
	err := t.Tx.Batch(limited, steps)
	if limited.Err() != nil && ctx.Err() == nil { // even after the last result, that may have closed the connection
		return fmt.Errorf("%w: %w", ErrWaited, context.DeadlineExceeded)
	}
	return err
}

// Blocked reports whether a statement has stopped waiting for another transaction.
func Blocked(db *Database, err error) bool {
	class := Classify(db, err)
	return class.Locked || class.Waited
}
