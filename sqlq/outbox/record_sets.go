package outbox

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/util/fallback"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file records many messages with one statement per table. If the database rejects such a
// statement, the messages are recorded one by one, so that the error names the rejected message.

// sets holds the statements that insert many records, and the group commit that uses them.
type sets struct {
	rules         schema.SetRules // the stricter of both tables
	records, side *schema.Set
	sideRow       *schema.Insertion
	commits       database.GroupCommit[struct{}, []*pendingInsert]
}

// readSets returns the set statements, or nil if the tables need a statement per message. It also sets t.keyRules.
func (b *Box) readSets(ctx context.Context, ex driver.Execer, t *tables, record, side *schema.Insertion) (*sets, error) {
	if t.autoID { // a row of the side table needs the id of its record
		return nil, nil
	}
	rules, err := database.ReadSetRules(ctx, b.db, ex, t.records)
	t.keyRules = schema.SetRules{Reserves: rules.Reserves, Bytes: rules.Bytes}
	if err != nil || rules.Rows == 0 {
		return nil, err
	}
	other, err := database.ReadSetRules(ctx, b.db, ex, t.side)
	t.keyRules.Reserves = other.Reserves
	if err != nil || other.Rows == 0 {
		return nil, err
	}
	rules.Shares = rules.Shares && other.Shares
	if t.fragility != schema.Fragile { // no trigger, constraint or custom index can make a row wait
		rules.LockTimeout = ""
	}
	rules.IDs = other.IDs
	rules.Keys = other.Keys
	rules.KeyIndex = other.KeyIndex
	if rules.Guard != "" { // both statements insert, or neither does
		rules.Guard += " AND " + other.Guard
	}
	t.keyRules = rules
	form := schema.SetForm{Guard: rules.Guard}
	return &sets{rules: rules, sideRow: side, records: b.db.Dialect.CompileSet(t.records, record, form), side: b.db.Dialect.CompileSet(t.side, side, form)}, nil
}

// accepts reports whether the statements can record the messages.
func (s *sets) accepts(all []*pendingInsert) bool {
	return s != nil && !slices.ContainsFunc(all, func(a *pendingInsert) bool { return a.Key != "" })
}

func (a *pendingInsert) size() int {
	return schema.RowOverhead + schema.SizeOf(a.args["id"], a.args["to"], a.args["key"], a.args["unique"], a.args["headers"], a.args["payload"])
}

// steps returns the steps that record the messages and store the result of each in found.
func (s *sets) steps(all []*pendingInsert) (steps []driver.Step) {
	for len(all) > 0 {
		run := all[:s.nextRun(all)]
		all = all[len(run):]
		steps = append(steps, setSteps(s.records, run, func(a *pendingInsert, result int) { a.found = result })...)
		steps = append(steps, setSteps(s.side, run, func(a *pendingInsert, result int) {
			if a.found != result {
				a.found = schema.SetPartial
			}
		})...)
	}
	return steps
}

// setSteps returns the steps of one statement for the messages.
func setSteps(set *schema.Set, run []*pendingInsert, report func(a *pendingInsert, result int)) []driver.Step {
	var now any = time.Now().UnixMicro()
	return set.Steps(schema.SetRows{
		Len: len(run),
		Value: func(row, param int) any {
			switch name := set.Names[param]; name {
			case "now":
				return now
			case "waiting":
				return stateWaiting
			default:
				return run[row].args[name]
			}
		},
		Report: func(row, result int, _ any) { report(run[row], result) },
	})
}

// recordSets is record with set statements. It returns false, having written nothing, if the
// messages must be recorded one by one. failed is their group if the database has rejected it. The
// steps in wake run with the inserts.
func (b *Box) recordSets(ctx context.Context, tx driver.Execer, t *tables, all []*pendingInsert, wake []driver.Step) (done bool, failed *fallback.Group, err error) {
	if len(all) == 1 || !t.sets.accepts(all) {
		return false, nil, nil
	}
	err = b.db.Within(ctx, tx, append(t.sets.steps(all), wake...), t.fragility, t.fragility == schema.Sturdy)
	switch {
	case err == nil:
		done, err = b.checkSets(all)
		return done, nil, err
	case b.db.Refuses(err):
		reset(all)
		return false, b.operation(ctx, "outbox record").Failed(len(all), err), nil
	}
	b.invalidate() // the tables may reject more than they did
	return true, nil, b.insertError(ctx, tx, err, nil)
}

// commitSets is like recordSets with a transaction of its own, which concurrent calls may share.
// single records the messages one by one.
func (b *Box) commitSets(ctx context.Context, t *tables, all []*pendingInsert, single func(failed *fallback.Group) error) error {
	if !t.sets.accepts(all) {
		return single(nil)
	}
	finish := func() error {
		done, err := b.checkSets(all)
		if !done {
			return single(nil)
		}
		b.Wake()
		return err
	}
	op := b.operation(ctx, "outbox record")
	ran := false
	alone := func() error {
		ran = true
		var failed *fallback.Group
		if len(all) > 1 {
			switch err := b.db.Insert(ctx, false, func() []driver.Step { return t.sets.steps(all) }); {
			case err == nil:
				return finish()
			case !database.RepeatsInParts(ctx, b.db, err):
				return b.explain("recording messages", err)
			default:
				failed = op.Failed(len(all), err)
			}
		}
		reset(all)
		return single(failed)
	}
	if !t.sets.rules.Shares {
		return alone()
	}
	size := 0
	for _, a := range all {
		size += a.size()
	}
	shared, err := database.InsertShared(ctx, op, &t.sets.commits, struct{}{}, database.SharedInsert[[]*pendingInsert]{
		Size: size, LockTimeout: t.sets.rules.LockTimeout, Alone: alone,
		Steps: func(parts [][]*pendingInsert) []driver.Step { return t.sets.steps(slices.Concat(parts...)) },
		Join: func() []*pendingInsert {
			for _, a := range all {
				if body, ok := a.args["payload"].([]byte); ok && ctx.Done() != nil {
					a.args["payload"] = bytes.Clone(body)
				}
			}
			return all
		},
	})
	switch {
	case shared:
		return finish()
	case ran:
		return err
	}
	return b.explain("recording messages", err)
}

// checkSets evaluates the results of set statements that have succeeded.
func (b *Box) checkSets(all []*pendingInsert) (done bool, err error) {
	first := all[0].found
	if first == schema.SetPartial || slices.ContainsFunc(all, func(a *pendingInsert) bool { return a.found != first }) {
		b.invalidate()
		return true, fmt.Errorf("%s: recording messages: %w", b.name, schema.ErrSetPartial)
	}
	if first == schema.SetSkipped { // a table has a new trigger or rule
		b.invalidate()
		reset(all)
		return false, nil
	}
	return true, nil
}

// reset clears the results of set statements that have written nothing.
func reset(all []*pendingInsert) {
	for _, a := range all {
		a.found = schema.OnceDone
	}
}
