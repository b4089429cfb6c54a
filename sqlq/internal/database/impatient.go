package database

import (
	"context"
	"fmt"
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
}

// lockWaitLimiter is a dialect with a statement that limits the lock waits of the rest of a transaction.
type lockWaitLimiter interface {
	LockTimeoutStep(time.Duration) driver.Step
}

// stepPatience is added to [Patience.Statement] for each step of a batch.
const stepPatience = time.Millisecond

// impatientTx is the result of [Impatient].
type impatientTx struct {
	driver.Tx
	Patience // zero if the server limits the waits
}

// Impatient returns tx with limits on its waits, which may last until it ends. [Blocked] recognizes the error
// of a publish that reaches a limit. A database with one writer has no waits within a transaction.
func Impatient(ctx context.Context, db *Database, tx driver.Execer, p Patience) (driver.Execer, error) {
	ours, ok := tx.(driver.Tx)
	if !ok || db.OneWriter {
		return tx, nil
	}
	if d, ok := db.Dialect.(lockWaitLimiter); ok {
		return impatientTx{Tx: ours}, tx.Batch(ctx, []driver.Step{d.LockTimeoutStep(p.Lock)})
	}
	return impatientTx{ours, p}, nil
}

// IsImpatient reports whether tx comes from [Impatient]. A publish in it runs the guards that keep it from
// waiting for a key. It pins no duplicate, because tx has none of the application's changes.
func IsImpatient(tx driver.Execer) bool {
	_, ok := tx.(impatientTx)
	return ok
}

func (t impatientTx) Batch(ctx context.Context, steps []driver.Step) error {
	if t.Statement == 0 {
		return t.Tx.Batch(ctx, steps)
	}
	limited, cancel := context.WithTimeout(ctx, t.Statement+time.Duration(len(steps))*stepPatience)
	defer cancel()
	err := t.Tx.Batch(limited, steps)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", ErrWaited, err)
	}
	return err
}

// Blocked reports whether a statement has stopped waiting for another transaction.
func Blocked(db *Database, err error) bool {
	class := Classify(db, err)
	return class.Locked || class.Waited
}
