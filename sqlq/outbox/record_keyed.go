package outbox

import (
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file records many messages of which some have unique keys. Each run of similar messages takes one set
// statement for the side table, and then one for the records of the rows that it has inserted.

// takesKeys reports whether the messages are recorded in runs.
func (t *tables) takesKeys(all []*pendingInsert) bool {
	return t.keyed != nil && t.sets != nil && t.sets.rules.Keys && len(all) >= schema.MinKeys && !t.sets.accepts(all)
}

// findHolders marks the messages whose keys a set can take, and the duplicates that need no statement. If ex is a
// caller's transaction, it pins their holders.
func (b *Box) findHolders(ctx context.Context, ex driver.Execer, inTx bool, t *tables, all []*pendingInsert) error {
	keys := make([]schema.StoredKey, len(all))
	for i, a := range all {
		if a.Key != "" && a.For == 0 {
			keys[i] = schema.StoredKey{Group: stateWaiting, Key: a.args["unique"].(string)}
			a.keyInSet = t.sets.rules.KeyIndex == ""
		}
	}
	form := schema.HolderForm{Condition: t.side.HoldsKey()}
	if inTx {
		form = schema.HolderForm{Condition: t.keyed.Pinned, Pin: true}
	}
	holders, err := t.side.FindHolders(ctx, ex, t.sets.rules, form, keys, func(i int) bool { return !all[i].keyInSet })
	for i, holder := range holders {
		a := all[i]
		a.looked = holder.Free || holder.ID != nil
		a.keyInSet = holder.Free
		switch {
		case holder.ID != nil:
			a.found = schema.OnceThere
			a.texts = nil
		case holder.Free && inTx:
			a.args["absent"] = int64(1)
		}
	}
	return b.explain("looking up unique keys", err)
}

// errNewTrigger reports that the guard of a set statement has failed.
var errNewTrigger = errors.New("a table has a new trigger or rule")

// tryRuns records the messages, and runs the steps in last, in a transaction or savepoint that atomically provides.
// It returns false without an error if that is undone, and the messages must be recorded one by one.
func (b *Box) tryRuns(ctx context.Context, t *tables, all []*pendingInsert, last []driver.Step, undone func(error) bool,
	atomically func(work func(driver.Execer) error) error,
) (done bool, failed *fallback.Group, err error) {
	all = slices.DeleteFunc(slices.Clone(all), func(a *pendingInsert) bool { return a.texts == nil })
	err = atomically(func(tx driver.Execer) error {
		for todo := all; len(todo) > 0; {
			n := t.sets.nextRun(todo)
			if err := b.recordRun(ctx, tx, t, todo[:n]); err != nil {
				return err
			}
			todo = todo[n:]
		}
		if len(last) == 0 {
			return nil
		}
		return tx.Batch(ctx, last)
	})
	switch {
	case errors.Is(err, errNewTrigger):
		b.invalidate()
	case err == nil || !undone(err):
		return err == nil, nil, err
	case t.sets.rules.KeyIndex == "" || !b.db.Refuses(err): // otherwise a key may have gained a holder
		failed = b.operation(ctx, "outbox record").Failed(len(all), err)
	}
	reset(all)
	return false, failed, nil
}

// nextRun returns how many of the first messages are recorded together. A repeated key starts a new run, which sees
// the row that has the key.
func (s *sets) nextRun(all []*pendingInsert) int {
	seen := make(map[any]bool)
	size := 0
	for i, a := range all[:min(len(all), s.rules.Rows)] {
		size += a.size()
		if i > 0 && (size > s.rules.Bytes || a.keyInSet != all[0].keyInSet || (a.Key == "") != (all[0].Key == "") || a.keyInSet && seen[a.args["unique"]]) {
			return i
		}
		if a.keyInSet {
			seen[a.args["unique"]] = true
		}
	}
	return min(len(all), s.rules.Rows)
}

func (b *Box) recordRun(ctx context.Context, tx driver.Execer, t *tables, run []*pendingInsert) error {
	first := run[0]
	if len(run) == 1 || first.Key != "" && !first.keyInSet {
		steps, _, err := b.stepsOf(t, run)
		if err != nil {
			return err
		}
		return tx.Batch(ctx, steps)
	}
	reset(run)
	side := t.sets.side
	var steps []driver.Step
	if first.keyInSet {
		probe, err := b.stepOf(t, first, -1)
		if err != nil {
			return err
		}
		if probe.SQL != "" {
			steps = append(steps, probe)
		}
		probes := probe.SQL != "" && t.sets.rules.KeyIndex != ""
		side = b.db.Dialect.CompileSet(t.side, t.sets.sideRow.WithKey(t.side), schema.SetForm{
			Keyed: true, Strict: probes, Probe: probes, Guard: t.sets.rules.Guard, KeyIndex: t.sets.rules.KeyIndex, Pin: first.guards[1],
		})
	}
	guarded := true
	report := func(a *pendingInsert, result int) {
		a.found = result
		guarded = guarded && result != schema.SetSkipped && result != schema.SetPartial
	}
	err := tx.Batch(ctx, append(steps, setSteps(side, run, report)...))
	inserted := slices.DeleteFunc(slices.Clone(run), func(a *pendingInsert) bool { return a.found != schema.OnceDone })
	if err == nil && len(inserted) > 0 {
		err = tx.Batch(ctx, setSteps(t.sets.records, inserted, report))
	}
	if err == nil && !guarded {
		return errNewTrigger
	}
	return err
}
