package engine

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file prepares many messages with unique keys for set statements. Consecutive messages whose keys are free
// share an insert, and so do those whose holders wait. The sets keep the order of the messages, and so of their locks.
//
// In a transaction of settle's own, the messages with waiting holders go last, so that a mix needs only two sets. They
// insert no rows, and cannot deadlock because they wait for no lock. After a failure, the call is repeated in order.

// needsHolder reports whether a row with a key can be part of a set only after [Queue.findHolders].
func (in *inserts) needsHolder(o *outgoing) bool { return o.locksHolder() || in.rules.KeyIndex != "" }

// locksHolder reports whether a duplicate takes an exclusive lock on the row that has its key.
func (o *outgoing) locksHolder() bool { return o.Unique.Waiting || o.Unique.HoldFor > 0 }

// The kinds of unique key.
const (
	plainKey = iota
	waitingKey
	replacingKey
	timedKey
)

func (o *outgoing) keyKind() int {
	if o.Unique.HoldFor > 0 {
		return timedKey
	}
	return index(o.Unique.Waiting) + index(o.Unique.Replace)
}

// holderForm returns the statement for the holders that make a message with a kind of key a duplicate.
func (in *inserts) holderForm(kind int) schema.HolderForm {
	l := in.layout
	switch kind {
	case plainKey:
		return schema.HolderForm{Condition: l.HoldsKey()}
	case timedKey:
		return schema.HolderForm{Lock: true, Condition: fmt.Sprintf("t.%s > %s", l.Q(schema.RoleRetryAfter), schema.DialectOf(l).Now(l.Column(schema.RoleRetryAfter)))}
	}
	return in.waiting.holders[kind-waitingKey]
}

// storedKeys returns the key that each row or its hold stores. It is zero for a row without a key.
func storedKeys(rows []outgoing) []schema.StoredKey {
	keys := make([]schema.StoredKey, len(rows))
	for i := range rows {
		if o := &rows[i]; o.Unique != nil {
			keys[i] = schema.StoredKey{Group: cmp.Or(o.Unique.Group, o.Group), Key: o.Unique.Key}
		}
	}
	return keys
}

// findHolders looks for the holders of the rows' keys on ex, and sets aside the duplicates that need no
// statement. inTx reports that ex is the application's transaction, which pins their holders.
func (q *Queue) findHolders(ctx context.Context, ex Execer, inTx bool, in *inserts, rows []outgoing) (rest, duplicates []outgoing, err error) {
	if in.once == nil || !in.rules.Keys || in.rules.Rows == 0 || len(rows) < schema.MinKeys {
		return rows, nil, nil
	}
	var kinds []int
	lastInOrder := make(map[string]int) // by Message.Key
	for i := range rows {
		if o := &rows[i]; o.Unique != nil && in.needsHolder(o) && !slices.Contains(kinds, o.keyKind()) {
			kinds = append(kinds, o.keyKind())
		}
		lastInOrder[rows[i].message.Key] = i
	}
	if kinds == nil {
		return rows, nil, nil
	}
	keys := storedKeys(rows)
	mayFollow := func(i int) bool { return rows[i].message.Key == "" || lastInOrder[rows[i].message.Key] == i }
	lenient := inTx && in.rules.KeyIndex != "" // see [shape].strict
	for _, kind := range kinds {
		form := schema.HolderForm{Condition: in.holderForm(kind).Condition}
		if inTx && kind == plainKey {
			form = schema.HolderForm{Condition: in.layout.KeyGuards().Pinned, Pin: true}
		}
		holders, err := in.layout.FindHolders(database.StatementContext(ctx, q.db), ex, in.rules, form, keys, func(i int) bool {
			return rows[i].keyKind() == kind && !rows[i].named
		})
		if err != nil {
			return rows, nil, fmt.Errorf("looking up unique keys: %w", err)
		}
		for i, holder := range holders {
			o := &rows[i]
			switch {
			case holder.ID != nil: // a constraint may reject even the row of a duplicate that waits
				o.looked = kind != waitingKey || in.fragility != schema.Fragile
				o.holder = holder.ID
			case holder.Free:
				// Another transaction may take the key before the insert. A strict set then fails as a whole.
				// A lenient set skips the row instead, and the row is sent again alone, after the other rows.
				//
				// That is harmless for a plain key, because the row is then a duplicate. A waiting or replacing
				// row may still be stored, so it joins a lenient set only if no later row has its Message.Key
				// and would overtake it. A row with a timed key never joins: the set would skip only the
				// row's hold, and would still insert its message.
				o.looked = !lenient || kind == plainKey || kind != timedKey && mayFollow(i)
				o.Unique.Absent = int64(index(inTx))
			}
		}
	}
	var held []outgoing
	rest = make([]outgoing, 0, len(rows))
	for i, o := range rows {
		switch {
		case o.holder != nil && !o.locksHolder():
			o.found = schema.OnceThere
			o.rowID = o.holder
			duplicates = append(duplicates, o)
		case o.holder != nil && o.looked && !inTx && mayFollow(i):
			held = append(held, o)
		default:
			rest = append(rest, o)
		}
	}
	for i := range held {
		held[i].late = len(rest) > 0 && held[0].position < rest[len(rest)-1].position
	}
	return append(rest, held...), duplicates, nil
}

// forgetHolders undoes [Queue.findHolders] after a failure, which a changed holder may have caused. It reports
// whether that changes any row.
func forgetHolders(rows []outgoing) (changed bool) {
	for i := range rows {
		changed = changed || rows[i].looked
		rows[i].looked = false
		rows[i].late = false
	}
	slices.SortFunc(rows, func(a, b outgoing) int { return a.position - b.position })
	return changed
}

// commit is the [sendFunc] that has a transaction of its own.
func (q *Queue) commit(ctx context.Context, in *inserts, rows []outgoing) error {
	rows, duplicates, _ := q.findHolders(ctx, database.Primary(q.db), false, in, rows) // the inserts report a lasting error
	q.reportResults(ctx, q.db.DB, in, duplicates)
	return q.commitRows(ctx, in, rows)
}
