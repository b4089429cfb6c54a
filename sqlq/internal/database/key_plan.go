package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// KeyTable describes the table of a call with unique keys, and runs the statements that its plan asks for.
type KeyTable struct {
	Operation
	insert.Options
	Layout  *schema.Layout
	Ex      driver.Execer
	Waiting [2]schema.HolderForm     // for the holders of Waiting and of Replacing keys
	Pinned  string                   // see [schema.KeyGuards]
	Hold    func() *schema.Insertion // returns the insertion of a hold

	ctx     context.Context
	skipped error // why the table has rejected Reserve
}

// KeyPlan is an [insert.Plan] on a database. If a lookup fails outside a transaction, the rows get
// statements of their own, and Finish logs the error.
type KeyPlan struct {
	*insert.Plan
	table *KeyTable
	rows  int
}

// PlanKeys returns the plan for rows. ctx also applies to its later lookups. If t.Ex is a transaction,
// an error may have aborted it.
func PlanKeys(ctx context.Context, t KeyTable, rows []*insert.Row) (*KeyPlan, error) {
	t.ctx = StatementContext(ctx, t.DB)
	plan, err := insert.New(&t, t.Options, rows)
	return &KeyPlan{Plan: plan, table: &t, rows: len(rows)}, err
}

// Finish logs a failed lookup or reservation if inserted reports that the rows were stored nevertheless.
// Otherwise their own errors show the cause. The plan may be nil.
func (p *KeyPlan) Finish(inserted func() bool) {
	if p == nil {
		return
	}
	if err := cmp.Or(p.table.skipped, p.Skipped); err != nil {
		p.table.Failed(p.rows, err).Repeat(inserted)
	}
}

// Find implements [insert.Table].
func (t *KeyTable) Find(rows []*insert.Row) ([]schema.Holder, error) {
	kind := rows[0].Kind
	var form schema.HolderForm
	switch {
	case kind == insert.Timed:
		form.Condition = t.Layout.HoldLasts()
	case kind != insert.Plain:
		form.Condition = t.Waiting[kind-insert.Waiting].Condition
	case t.InTx:
		form.Condition = t.Pinned
	default:
		form.Condition = t.Layout.HoldsKey()
	}
	holders, err := t.read(rows, form)
	if err != nil || !t.InTx || t.Rules.KeyIndex == "" || kind == insert.Waiting || kind == insert.Replacing {
		return holders, err
	}
	// On InnoDB, that read may have come from an old snapshot. A duplicate gets no further statement, so a
	// locking read must confirm its holder. Every timed key has a hold, which Reserve has locked. A hold that
	// the snapshot lacks has no known id, and is read by its key.
	var seen, unseen []int
	for i, h := range holders {
		switch {
		case h.ID != nil, kind == insert.Timed && !h.Free:
			seen = append(seen, i)
		case kind == insert.Timed:
			unseen = append(unseen, i)
		}
	}
	byID, byKey := form, form
	byID.Pin, byKey.Current = true, true
	keys := storedKeys(rows)
	steps := slices.Concat(t.Layout.HolderSteps(t.Rules, byID, keys, seen, holders), t.Layout.HolderSteps(t.Rules, byKey, keys, unseen, holders))
	if len(steps) == 0 {
		return holders, nil
	}
	return holders, t.Ex.Batch(t.ctx, steps)
}

// read returns the holders of the rows' keys. It takes no lock.
func (t *KeyTable) read(rows []*insert.Row, form schema.HolderForm) ([]schema.Holder, error) {
	holders := make([]schema.Holder, len(rows))
	all := make([]int, len(rows))
	for i := range all {
		all[i] = i
	}
	if err := t.Ex.Batch(t.ctx, t.Layout.HolderSteps(t.Rules, form, storedKeys(rows), all, holders)); err != nil {
		return nil, fmt.Errorf("looking up unique keys: %w", err)
	}
	return holders, nil
}

func storedKeys(rows []*insert.Row) []schema.StoredKey {
	keys := make([]schema.StoredKey, len(rows))
	for i, r := range rows {
		keys[i] = r.StoredKey
	}
	return keys
}

// Reserve implements [insert.Table].
func (t *KeyTable) Reserve(rows []*insert.Row) (bool, error) {
	holders := make([]schema.Holder, len(rows))
	if t.Rules.KeyIndex != "" {
		var err error
		if holders, err = t.read(rows, schema.HolderForm{Condition: "TRUE"}); err != nil {
			return false, err
		}
	}
	holds := make([]schema.Reservation, len(rows))
	for i, h := range holders {
		holds[i] = schema.Reservation{StoredKey: rows[i].StoredKey, ID: cmp.Or(h.ID, h.Other, rows[i].HoldID), Exists: cmp.Or(h.ID, h.Other) != nil}
	}
	err := t.DB.Within(t.ctx, t.Ex, t.Layout.ReserveSteps(t.Rules, t.Hold(), holds), schema.Fragile, true)
	switch {
	case err == nil:
		for i, h := range holds {
			if !h.Exists {
				rows[i].HoldID = h.ID
				rows[i].ByKey = true
			}
		}
		return true, nil
	case errors.Is(err, ErrTxAborted) || !Classify(t.DB, err).Recurs():
		return false, fmt.Errorf("locking unique keys: %w", err)
	}
	t.skipped = err
	return false, nil
}
