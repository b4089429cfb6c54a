package database

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/dberr"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the unique keys that open transactions have inserted, without touching their locks. InnoDB
// records the lock of a new key only once another transaction asks for it, even with NOWAIT. A page split can
// then extend it to a gap, which blocks the neighbouring keys until its transaction ends.

// ErrKeyUncommitted is the error of a message whose unique key [UncommittedKeys] has found.
var ErrKeyUncommitted = dberr.ErrKeyUncommitted

var errOtherKeyUncommitted = errors.New("not tried, because the unique key of another message is locked")

// dirtyReader is a pool that can read the changes of open transactions.
type dirtyReader interface {
	ReadUncommitted(ctx context.Context, steps []driver.Step) error
}

// UncommittedKeys checks the keys of a publish in tx, if tx has [Patience.Search]. keys has one element for each
// message, which is zero without a key. If any key is uncommitted, the result has an error for each message.
// It is nil otherwise, and if the search fails: the guards of the inserts then find the keys.
func UncommittedKeys(ctx context.Context, db *Database, tx driver.Execer, l *schema.Layout, keys []schema.StoredKey) []error {
	impatient, _ := tx.(impatientTx)
	pool, ok := db.DB.(dirtyReader)
	if !ok || impatient.Search == 0 || !l.Has(schema.RoleUnique) {
		return nil
	}
	find, err := schema.CompileStatement(db.Dialect, fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s", l.Ref(), l.HasKey(":group")))
	if err != nil {
		return nil
	}
	suspect := make([]bool, len(keys))
	for i, k := range keys {
		suspect[i] = k.Key != ""
	}
	// narrow keeps the suspects that run finds, or those that it does not find. It reports whether any is left.
	narrow := func(run func([]driver.Step) error, found bool) bool {
		var steps []driver.Step
		var left bool
		for i, k := range keys {
			if suspect[i] {
				values := &schema.Values{Group: k.Group, Unique: &schema.UniqueKey{Key: k.Key}}
				steps = append(steps, driver.Step{SQL: find.SQL, Args: find.Args(values), Rows: func(rows driver.Rows) error {
					suspect[i] = rows.Next() == found
					left = left || suspect[i]
					return nil
				}})
			}
		}
		return len(steps) > 0 && run(steps) == nil && left
	}
	searching, cancel := context.WithTimeout(ctx, impatient.Search)
	defer cancel()
	dirty := func(steps []driver.Step) error { return pool.ReadUncommitted(searching, steps) }
	committed := func(steps []driver.Step) error { return impatient.Tx.Batch(ctx, steps) }
	if !narrow(dirty, true) || !narrow(committed, false) {
		return nil
	}
	errs := make([]error, len(keys))
	for i := range errs {
		errs[i] = errOtherKeyUncommitted
		if suspect[i] {
			errs[i] = ErrKeyUncommitted
		}
	}
	return errs
}
