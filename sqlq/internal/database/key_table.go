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

// KeyTable plans the unique keys of one call, and runs the statements that the plan asks for.
type KeyTable struct {
	Operation
	insert.Options
	Layout *schema.Layout
	Ex     driver.Execer
	// Conditions has, for each kind of key, the condition that a holder t makes a message a duplicate.
	// That for Timed is built in.
	Conditions [insert.Timed]string
	Hold       func() *schema.Insertion // returns the insertion of a hold

	ctx     context.Context
	rows    int
	skipped error // see Tolerate
}

// Plan returns the plan for rows. ctx also applies to the plan's later lookups.
func (t *KeyTable) Plan(ctx context.Context, rows []*insert.Row) (*insert.Plan, error) {
	t.ctx, t.rows = StatementContext(ctx, t.DB), len(rows)
	return insert.New(t, t.Options, rows)
}

// Tolerate keeps an error of the plan, after which the rows are sent with statements of their own.
func (t *KeyTable) Tolerate(err error) { t.skipped = cmp.Or(t.skipped, err) }

// Finish logs a tolerated error if the rows were inserted nevertheless. Otherwise their own errors show the cause.
func (t *KeyTable) Finish(inserted bool) {
	if t.skipped != nil {
		t.Failed(t.rows, t.skipped).Repeat(func() bool { return inserted })
	}
}

// Find implements [insert.Table].
func (t *KeyTable) Find(rows []*insert.Row) ([]schema.Holder, error) {
	kind := rows[0].Kind
	form := schema.HolderForm{Condition: t.Layout.HoldLasts()}
	if kind != insert.Timed {
		form.Condition = t.Conditions[kind]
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
	holds := make([]schema.Reservation, len(rows))
	for i, r := range rows {
		holds[i] = schema.Reservation{StoredKey: r.StoredKey, ID: r.HoldID}
	}
	if t.Rules.KeyIndex != "" {
		holders, err := t.read(rows, schema.HolderForm{Condition: "TRUE"})
		if err != nil {
			return false, err
		}
		for i, h := range holders {
			if !h.Free {
				holds[i].ID, holds[i].Exists = cmp.Or(h.ID, h.Other), true
			}
		}
	}
	err := t.DB.Within(t.ctx, t.Ex, t.Layout.ReserveSteps(t.Rules, t.Hold(), holds), schema.Fragile, true)
	switch {
	case err == nil:
		return true, nil
	case errors.Is(err, ErrTxAborted) || !Classify(t.DB, err).Recurs():
		return false, fmt.Errorf("locking unique keys: %w", err)
	}
	t.Tolerate(err)
	return false, nil
}
