package outbox

import (
	"context"
	"errors"
	"slices"

	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/insert"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file records many messages of which some have unique keys. Each run of similar messages takes one set
// statement for the side table, and then one for the records of the rows that it has inserted.

// newKeyRow returns the planner's view of a message with a unique key. The outbox has no sets for timed keys.
func newKeyRow(a *pendingInsert) *insert.Row {
	key := a.args["unique"].(string)
	if a.For > 0 {
		return &insert.Row{Group: schema.HoldGroup(stateWaiting), Key: key, Kind: insert.Timed, HoldID: a.args["hold_id"], NoLookup: true}
	}
	return &insert.Row{Group: stateWaiting, Key: key}
}

// duplicate reports whether the plan has found that the message needs no statement.
func (a *pendingInsert) duplicate() bool { return a.key != nil && a.key.Way == insert.Duplicate }

// planKeys plans messages with the holders that it finds on ex. inTx reports that ex is the application's transaction.
// A single message needs no plan, and nor do messages without a key.
func (b *Box) planKeys(ctx context.Context, ex driver.Execer, inTx bool, t *tables, all []*pendingInsert) (*database.KeyPlan, error) {
	var keys []*insert.Row
	for _, a := range all {
		if a.key != nil {
			keys = append(keys, a.key)
		}
	}
	if len(all) == 1 || keys == nil {
		return nil, nil
	}
	p, err := database.PlanKeys(ctx, database.KeyTable{
		Operation: b.operation(ctx, "outbox record"), Layout: t.side, Ex: ex, InTx: inTx, Rules: t.keyRules, Pinned: t.keyed.Pinned,
		Hold: func() *schema.Insertion { return schema.HoldRow(t.side) },
	}, keys)
	for _, a := range all {
		if a.key == nil {
			continue
		}
		a.args["absent"], a.args["superseded"] = p.Hints(a.key)
		if a.key.ByKey { // the hold has got another id
			a.args["hold_id"] = a.key.HoldID
			b.linkHold(t, *a.message, a.args)
		}
	}
	arrange(p, all)
	return p, err
}

// inRuns reports whether the messages are recorded in runs.
func inRuns(p *database.KeyPlan, all []*pendingInsert) bool {
	return p != nil && p.Rules.Keys && len(all) >= schema.MinKeys
}

// arrange applies the plan to the messages, and returns those to send.
func arrange(p *database.KeyPlan, all []*pendingInsert) []*pendingInsert {
	send, duplicates := insert.Arrange(p.Plan, all, func(a **pendingInsert) *insert.Row { return (*a).key })
	for _, a := range duplicates {
		a.found = schema.OnceThere
	}
	return send
}

// errNewTrigger reports that the guard of a set statement has failed.
var errNewTrigger = errors.New("a table has a new trigger or rule")

// recordRuns returns the work that records the messages, and then runs the steps in last.
func (b *Box) recordRuns(ctx context.Context, t *tables, todo []*pendingInsert, last []driver.Step) func(driver.Execer) error {
	return func(tx driver.Execer) error {
		for len(todo) > 0 {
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
	}
}

// commitRuns records the messages in a transaction of its own, and follows the plan's answers to conflicts.
func (b *Box) commitRuns(ctx context.Context, t *tables, p *database.KeyPlan, all []*pendingInsert) error {
	for {
		repetition := false
		err := database.InsertStages(ctx, b.db, func() func(driver.Execer) error {
			if repetition {
				p.Again()
			}
			repetition = true
			return b.recordRuns(ctx, t, arrange(p, all), nil)
		})
		isFree := func(a *pendingInsert) bool { return a.key != nil && a.key.Way == insert.Free }
		if err == nil || !database.RepeatsInParts(ctx, b.db, err) || !p.Retry() || !slices.ContainsFunc(all, isFree) {
			return err
		}
	}
}

// afterRuns evaluates the result err of the runs. undone reports that they were rolled back and may be repeated.
// It returns false without an error if the messages must be recorded one by one.
func (b *Box) afterRuns(ctx context.Context, p *database.KeyPlan, all []*pendingInsert, err error, undone bool) (done bool, failed *fallback.Group, _ error) {
	switch {
	case errors.Is(err, errNewTrigger):
		b.invalidate()
	case err == nil || !undone:
		return err == nil, nil, err
	case p.Rules.KeyIndex == "" || !b.db.Refuses(err): // otherwise a key may have gained a holder
		failed = b.operation(ctx, "outbox record").Failed(len(all), err)
	}
	reset(arrange(p, all))
	return false, failed, nil
}

// nextRun returns how many of the first messages are recorded together.
func (s *sets) nextRun(all []*pendingInsert) int {
	sameSet := func(r *insert.Row) bool { return r == nil }
	if all[0].key != nil {
		sameSet = insert.SameSet(all[0].key)
	}
	return s.rules.SetLen(len(all), func(i int) (int, bool) { return all[i].size(), sameSet(all[i].key) })
}

func (b *Box) recordRun(ctx context.Context, tx driver.Execer, t *tables, run []*pendingInsert) error {
	first := run[0]
	if len(run) == 1 || first.key != nil && first.key.Way == insert.Single {
		steps, _, err := b.stepsOf(t, run)
		if err != nil {
			return err
		}
		return tx.Batch(ctx, steps)
	}
	reset(run)
	side := t.sets.side
	var steps []driver.Step
	if first.key != nil {
		probe, err := b.stepOf(t, first, -1)
		if err != nil {
			return err
		}
		if probe.SQL != "" {
			steps = append(steps, probe)
		}
		form := first.key.Form(t.sets.rules, t.side, true, probe.SQL != "")
		form.Pin = first.guards[1]
		side = b.db.Dialect.CompileSet(t.side, t.sets.sideRow.WithKey(t.side), form)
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
