package database

import (
	"context"
	"errors"
	"fmt"
	"slices"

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
func UncommittedKeys(ctx context.Context, db *Database, tx driver.Execer, l *schema.Layout, rules schema.SetRules, keys []schema.StoredKey) []error {
	impatient, _ := tx.(impatientTx)
	pool, ok := db.DB.(dirtyReader)
	if !ok || impatient.Search == 0 || !l.Has(schema.RoleUnique) {
		return nil
	}
	find, err := schema.CompileStatement(db.Dialect, fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s", l.Ref(), l.HasKey(":group")))
	if err != nil {
		return nil
	}
	var suspects []int
	for i, k := range keys {
		if k.Key != "" {
			suspects = append(suspects, i)
		}
	}
	// narrow keeps the suspects that run finds, or those that it does not find. It reports whether any is left.
	narrow := func(run func([]driver.Step) error, found bool) bool {
		var steps []driver.Step
		holders := make([]schema.Holder, len(keys))
		if rules.Keys && len(suspects) >= schema.MinKeys {
			steps = l.HolderSteps(rules, schema.HolderForm{Condition: "TRUE"}, keys, suspects, holders)
		} else {
			for _, i := range suspects {
				values := &schema.Values{Group: keys[i].Group, Unique: &schema.UniqueKey{Key: keys[i].Key}}
				steps = append(steps, driver.Step{SQL: find.SQL, Args: find.Args(values), Rows: func(rows driver.Rows) error {
					holders[i].Free = !rows.Next()
					return nil
				}})
			}
		}
		if len(steps) == 0 || run(steps) != nil {
			return false
		}
		suspects = slices.DeleteFunc(suspects, func(i int) bool { return holders[i].Free == found })
		return len(suspects) > 0
	}
	searching, cancel := context.WithTimeout(ctx, impatient.Search)
	defer cancel()
	dirty := func(steps []driver.Step) error { return pool.ReadUncommitted(searching, steps) }
	committed := func(steps []driver.Step) error { return impatient.Tx.Batch(ctx, steps) }
	if !narrow(dirty, true) || !narrow(committed, false) {
		return nil
	}
	errs := slices.Repeat([]error{errOtherKeyUncommitted}, len(keys))
	for _, i := range suspects {
		errs[i] = ErrKeyUncommitted
	}
	return errs
}
