package database

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/dberr"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file finds the unique keys that open transactions hold, in a number of round trips that does not depend on
// the keys.
//
// On InnoDB, it does not touch the locks of new keys. InnoDB records such a lock only once another transaction asks
// for it, even with NOWAIT. A page split can then extend it to a gap, which blocks the neighbouring keys until its
// transaction ends.

// ErrKeyUncommitted is the error of a message whose unique key [UncommittedKeys] has found.
var ErrKeyUncommitted = dberr.ErrKeyUncommitted

var errOtherKeyUncommitted = errors.New("not tried, because the unique key of another message is locked")

// dirtyReader is a pool that can read the changes of open transactions.
type dirtyReader interface {
	ReadUncommitted(ctx context.Context, steps []driver.Step) error
}

// lockSkippingReader is a dialect that is no [schema.KeyProber], but can show which committed rows are locked.
type lockSkippingReader interface {
	SkippingLocks(query string) string
}

// UncommittedKeys checks the keys of a publish in tx, if tx has [Patience.Search] or [Patience.Probe]. row returns
// the key of each of n messages, or nil. If an open transaction holds any key, or if a probe fails, the result has an
// error for each message. It is nil otherwise, and if a search fails: the guards of the inserts then find the keys.
func UncommittedKeys(ctx context.Context, db *Database, tx driver.Execer, l *schema.Layout, rules schema.SetRules, n int, row func(int) *insert.Row) []error {
	impatient, ok := tx.(impatientTx)
	if !ok || !l.Has(schema.RoleUnique) {
		return nil
	}
	keys := make([]schema.WantedKey, n)
	for i := range keys {
		if r := row(i); r != nil {
			keys[i] = schema.WantedKey{StoredKey: r.StoredKey, LocksHolder: r.Kind != insert.Plain}
		}
	}
	s := keySearch{db: db, tx: impatient, layout: l, rules: rules, keys: keys}
	held := s.uncommitted(ctx)
	if impatient.Probe {
		locked, err := s.probe(ctx)
		if err != nil {
			return slices.Repeat([]error{fmt.Errorf("looking for locked unique keys: %w", err)}, len(keys))
		}
		held = append(held, locked...)
	}
	if len(held) == 0 {
		return nil
	}
	errs := slices.Repeat([]error{errOtherKeyUncommitted}, len(keys))
	for _, i := range held {
		errs[i] = ErrKeyUncommitted
	}
	return errs
}

// keySearch is one call of [UncommittedKeys]. Its methods return indexes of keys.
type keySearch struct {
	db     *Database
	tx     impatientTx
	layout *schema.Layout
	rules  schema.SetRules
	keys   []schema.WantedKey
}

// uncommitted returns the keys that a dirty read finds, and the transaction does not.
func (s keySearch) uncommitted(ctx context.Context) []int {
	pool, ok := s.db.DB.(dirtyReader)
	if !ok || s.tx.Search == 0 {
		return nil
	}
	searching, cancel := context.WithTimeout(ctx, s.tx.Search)
	defer cancel()
	all := s.where(func(k schema.WantedKey) bool { return k.Key != "" })
	present, _, err := s.find(searching, pool.ReadUncommitted, all, nil)
	if err != nil {
		return nil
	}
	_, unseen, err := s.find(ctx, s.tx.Tx.Batch, present, nil)
	if err != nil {
		return nil
	}
	return unseen
}

// probe returns the keys whose locks it cannot get.
func (s keySearch) probe(ctx context.Context) (locked []int, err error) {
	if prober, ok := s.db.Dialect.(schema.KeyProber); ok {
		if !schema.SupportsHolds(s.layout) {
			return nil, nil
		}
		steps, err := prober.ProbeKeys(s.layout, s.keys, func(i int) { locked = append(locked, i) })
		if err == nil && len(steps) > 0 {
			err = s.tx.Batch(ctx, steps)
		}
		return locked, err
	}
	reader, ok := s.db.Dialect.(lockSkippingReader)
	if !ok {
		return nil, nil
	}
	// Only committed rows are asked for their locks. The publish would lock them too.
	committed, _, err := s.find(ctx, s.tx.Tx.Batch, s.where(func(k schema.WantedKey) bool { return k.LocksHolder }), nil)
	if err != nil {
		return nil, err
	}
	_, locked, err = s.find(ctx, s.tx.Tx.Batch, committed, reader)
	return locked, err
}

func (s keySearch) where(matches func(schema.WantedKey) bool) (indexes []int) {
	for i, k := range s.keys {
		if matches(k) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// find divides some keys into those for which run finds a row, and the others. With locking, it misses locked rows.
func (s keySearch) find(ctx context.Context, run func(context.Context, []driver.Step) error, indexes []int, locking lockSkippingReader) (found, missing []int, err error) {
	if len(indexes) == 0 {
		return nil, nil, nil
	}
	l := s.layout
	var steps []driver.Step
	holders := make([]schema.Holder, len(s.keys))
	if locking == nil && s.rules.Keys && len(indexes) >= schema.MinKeys {
		stored := make([]schema.StoredKey, len(s.keys))
		for i, k := range s.keys {
			stored[i] = k.StoredKey
		}
		steps = l.HolderSteps(s.rules, schema.HolderForm{Condition: "TRUE"}, stored, indexes, holders)
	} else {
		from := fmt.Sprintf(" FROM %s AS t WHERE %s", l.Ref(), l.HasKey(":group"))
		text := "SELECT 1" + from
		if locking != nil { // InnoDB may lock only the index entry, unless the query reads more than the index has
			text = locking.SkippingLocks("SELECT t.*" + from)
		}
		query, err := schema.CompileStatement(s.db.Dialect, text)
		if err != nil {
			return nil, nil, err
		}
		for _, i := range indexes {
			values := &schema.Values{Group: s.keys[i].Group, Unique: &schema.UniqueKey{Key: s.keys[i].Key}}
			steps = append(steps, driver.Step{SQL: query.SQL, Args: query.Args(values), Rows: func(rows driver.Rows) error {
				holders[i].Free = !rows.Next()
				return nil
			}})
		}
	}
	if err := run(ctx, steps); err != nil {
		return nil, nil, err
	}
	for _, i := range indexes {
		if holders[i].Free {
			missing = append(missing, i)
		} else {
			found = append(found, i)
		}
	}
	return found, missing, nil
}
