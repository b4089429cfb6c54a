package engine

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file prepares many messages with unique keys for set statements. Consecutive messages whose keys are free
// share an insert, and so do those whose holders wait. The sets keep the order of the messages, and so of their locks.

// needsHolder reports whether a row with a key can be part of a set only after [Queue.findHolders].
func (in *inserts) needsHolder(o *outgoing) bool { return o.Unique.Waiting || in.rules.KeyIndex != "" }

// storedKeys returns the key that each row stores. It is zero for a row without a key or with a hold.
func storedKeys(rows []outgoing) []schema.StoredKey {
	keys := make([]schema.StoredKey, len(rows))
	for i := range rows {
		if o := &rows[i]; o.Unique != nil && o.Unique.HoldFor == 0 {
			keys[i] = schema.StoredKey{Group: o.Group, Key: o.Unique.Key}
		}
	}
	return keys
}

// findHolders looks for the holders of the rows' keys on ex, and sets aside the duplicates that need no
// statement. If ex is a caller's transaction, it pins their holders.
func (q *Queue) findHolders(ctx context.Context, ex Execer, inTx bool, in *inserts, rows []outgoing) (rest, duplicates []outgoing, err error) {
	if in.once == nil || !in.rules.Keys || in.rules.Rows == 0 || len(rows) < schema.MinKeys || !slices.ContainsFunc(rows, func(o outgoing) bool { return o.Unique != nil && in.needsHolder(&o) }) {
		return rows, nil, nil
	}
	keys := storedKeys(rows)
	lastInOrder := make(map[string]int) // by Message.Key
	for i := range rows {
		lastInOrder[rows[i].message.Key] = i
	}
	plain := schema.HolderForm{Condition: in.layout.HoldsKey()}
	if inTx {
		plain = schema.HolderForm{Condition: in.layout.KeyGuards().Pinned, Pin: true}
	}
	for scope, form := range []schema.HolderForm{plain, in.waiting.holders[0], in.waiting.holders[1]} {
		holders, err := in.layout.FindHolders(database.StatementContext(ctx, q.db), ex, in.rules, form, keys, func(i int) bool {
			o := &rows[i]
			// A row that its set misses is inserted after the others, which must not break the order of a Message.Key.
			ordered := o.Unique.Waiting && o.message.Key != "" && lastInOrder[o.message.Key] > i
			return index(o.Unique.Waiting)+index(o.Unique.Replace) == scope && in.needsHolder(o) && !o.named && !ordered
		})
		if err != nil {
			return rows, nil, fmt.Errorf("looking up unique keys: %w", err)
		}
		for i, holder := range holders {
			if o := &rows[i]; holder.Free || holder.ID != nil {
				o.looked = true
				o.Unique.ID = holder.ID
				o.Unique.Absent = int64(index(inTx && holder.Free))
			}
		}
	}
	for _, o := range rows {
		if o.looked && o.Unique.ID != nil && !o.Unique.Waiting {
			o.found = schema.OnceThere
			o.rowID = o.Unique.ID
			duplicates = append(duplicates, o)
		} else {
			rest = append(rest, o)
		}
	}
	return rest, duplicates, nil
}

// commit is the [sendFunc] that has a transaction of its own.
func (q *Queue) commit(ctx context.Context, in *inserts, rows []outgoing) error {
	rows, duplicates, _ := q.findHolders(ctx, database.Primary(q.db), false, in, rows) // the inserts report a lasting error
	q.reportResults(ctx, q.db.DB, in, duplicates)
	return q.commitRows(ctx, in, rows)
}
