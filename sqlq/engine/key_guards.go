package engine

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
)

// This file makes unique keys safe against open transactions.

// KeyGuards are the statements that run around those of [Dialect.Once]. They name the same
// parameters. All are empty for a database with one writer.
type KeyGuards struct {
	// Peek runs before a caller's transaction inserts a key without a hold. It takes no locks and
	// returns two numbers: the parameter :absent of Once, and 1 if Pin is to run.
	Peek string
	// Pin runs after that insert. It takes a shared lock on the waiting message that has the key,
	// so that no consumer claims it until the transaction ends. It skips a message that is running.
	Pin string
	// Probe runs before the insert in a transaction of our own. It makes the transaction fail with
	// an error that [Dialect.Taken] recognizes, instead of waiting for another that holds the key.
	// ProbeHold is the same for a key with a hold.
	Probe, ProbeHold string
	// Inserted is a FROM clause that has a row if Once has just inserted its own. It is set where a
	// search for a row that was not inserted would lock a gap.
	Inserted string
}

// keyGuarder is a dialect with such statements. waiting is the condition for Pin on a row t.
type keyGuarder interface {
	KeyGuards(l *Layout, waiting string) KeyGuards
}

// KeyGuards returns the guards of a table with a Unique column. Pin is limited to rows t that meet
// the further conditions.
func (l *Layout) KeyGuards(conditions ...string) KeyGuards {
	d, ok := l.d.(keyGuarder)
	if !ok {
		return KeyGuards{}
	}
	waiting := l.HasKey(":group")
	if c, ok := l.found[firstOf(l.LockedUntil, l.leased)]; ok { // a lock would hold up the renewal
		waiting += fmt.Sprintf(" AND (t.%s IS NULL OR t.%[1]s <= %s)", l.d.Quote(c.Name), l.d.Now(c))
	}
	for _, c := range conditions {
		waiting += " AND " + c
	}
	return d.KeyGuards(l, waiting)
}

// HasKey returns the condition that a row t has the key :unique in the group that the parameter
// names.
func (l *Layout) HasKey(group string) string {
	same := fmt.Sprintf("t.%s = %s", l.Q(RoleUnique), l.In(RoleUnique, ":unique"))
	if l.Has(RoleGroup) {
		same += fmt.Sprintf(" AND t.%s = %s", l.Q(RoleGroup), l.In(RoleGroup, group))
	}
	return same
}

// guards are compiled [KeyGuards]; nil where there is none.
type guards struct{ peek, pin, probe, probeHold *statement }

func (l *Layout) guards() (g guards, err error) {
	texts := l.KeyGuards()
	for into, text := range map[**statement]string{&g.peek: texts.Peek, &g.pin: texts.Pin, &g.probe: texts.Probe, &g.probeHold: texts.ProbeHold} {
		if text != "" && err == nil {
			*into, err = compile(l.d, text)
		}
	}
	return g, err
}

// peek runs Peek for the rows that a caller's transaction is about to insert.
func (in *inserts) peek(ctx context.Context, tx Execer, rows []outgoing) error {
	var steps []Step
	for i := range rows {
		if o, st := &rows[i], in.guards.peek; st != nil && o.unique != nil && o.unique.holdFor == 0 {
			steps = append(steps, Step{SQL: st.sql, Args: st.args(&o.values), Rows: func(r Rows) error {
				return scanOne(r, &o.unique.absent, &o.pins)
			}})
		}
	}
	if len(steps) == 0 {
		return nil
	}
	return tx.Batch(ctx, steps)
}

// guard adds a statement of the guards, if there is one.
func (o *outgoing) guard(steps []Step, st *statement) []Step {
	if st == nil {
		return steps
	}
	return append(steps, Step{SQL: st.sql, Args: st.args(&o.values), Rows: func(Rows) error { return nil }})
}

// lockWaits are the pauses of a publisher that waits for another transaction.
var lockWaits = settle.Backoff{Base: 10 * time.Millisecond, Max: 500 * time.Millisecond, Min: time.Millisecond}

// Insert runs steps that insert messages in a durable transaction of their own. While another
// transaction holds one of their locks, Insert retries until ctx ends. It holds no connection and
// no lock between tries. keyed reports that the steps include a Probe of [KeyGuards]; otherwise a
// lock timeout that the user has configured is returned as an error.
func (db *Database) Insert(ctx context.Context, keyed bool, steps func() []Step) error {
	server, ok := db.Dialect.(Server)
	retries := ok && (keyed || server.EndsWaits())
	for try := 1; ; try++ {
		err := db.Batch(ctx, db.Durable, steps)
		if err == nil || !retries || unknown(err) || !db.Dialect.Taken(err) {
			return err
		}
		if !ctxtime.Sleep(ctx, lockWaits.Delay(try)) { // err is not wrapped: its code must not be taken for a rejection
			return fmt.Errorf("waiting for an open transaction that holds the unique key or a lock on the table (%v): %w", err, context.Cause(ctx))
		}
	}
}
