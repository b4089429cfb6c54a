package schema

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file describes the statements for the holders of many unique keys. A key's holder is the row that has it.
// Package insert decides which of them run.

// HolderFinder is a dialect with set statements for holders. It is required for [SetRules].Keys and Reserves.
type HolderFinder interface {
	// CompileHolderSet returns the statement that visits the holder t of each row's key :unique in :group, in
	// order. It reports [OnceThere] if the holder meets the condition, and [SetMissed] otherwise. The id is
	// nil if there is no holder.
	CompileHolderSet(l *Layout, form HolderForm) *Set
	// ReserveSteps returns the steps that lock each of holds in order, and insert hold where there is none. They
	// change no existing hold. It may give another ID to those that do not exist.
	ReserveSteps(l *Layout, hold *Insertion, holds []Reservation) []driver.Step
}

// Reservation is a hold to lock or to create.
type Reservation struct {
	StoredKey
	ID     any  // nil if the database generates it
	Exists bool // the hold is locked by that id, which a lookup has found; only with a KeyIndex
	Offset any  // the parameter :offset, for the dialect's own use
}

// ReservedByKey is the parameter :absent of a timed key whose hold the transaction has reserved, and not by its id.
const ReservedByKey = 3

// ReserveSteps returns the steps that lock holds in order. The holds that they create have expired, so they
// keep no message out. Consumers delete those that no message renews.
func (l *Layout) ReserveSteps(rules SetRules, hold *Insertion, holds []Reservation) (steps []driver.Step) {
	rules.Rows = cmp.Or(rules.Rows, 1000)
	for len(holds) > 0 {
		n := rules.SetLen(len(holds), func(i int) (int, bool) { return RowOverhead + len(holds[i].Group) + len(holds[i].Key), true })
		steps = append(steps, l.d.(HolderFinder).ReserveSteps(l, hold, holds[:n])...)
		holds = holds[n:]
	}
	return steps
}

// ReservationRows returns holds as the rows of a set statement whose parameters have these names.
func ReservationRows(names []string, holds []Reservation) SetRows {
	return SetRows{Len: len(holds), Value: func(row, param int) any {
		h := &holds[row]
		if names[param] == "offset" {
			return h.Offset
		}
		key := UniqueKey{Group: h.Group, Key: h.Key, ID: h.ID, HoldFor: -time.Minute.Microseconds(), Headers: "{}"}
		return key.of(Param(slices.Index(paramNames[:], names[param])))
	}}
}

// HoldLasts returns the condition that a hold t has not expired.
func (l *Layout) HoldLasts() string {
	return fmt.Sprintf("t.%s > %s", l.Q(RoleRetryAfter), l.d.Now(l.Column(RoleRetryAfter)))
}

// RenewForm returns the form that gives expired holds the period and the owner of hold. It fails if a hold
// lasts, or if guard would keep the messages from being inserted.
func (l *Layout) RenewForm(hold *Insertion, guard string, noWait bool) HolderForm {
	until := l.Q(RoleRetryAfter)
	form := HolderForm{Lock: true, NoWait: noWait, Replace: until + " = " + hold.Values[slices.Index(hold.Columns, until)]}
	form.Condition = fmt.Sprintf("NOT (%s) AND %s", l.HoldLasts(), cmp.Or(guard, "TRUE"))
	if hold.Owner != "" {
		form.Replace += ", " + hold.Owner + " = " + hold.OwnerValue()
	}
	return form
}

// HolderForm selects a variant of a statement for holders. With Lock or Pin, :hold_id is the id that a
// statement without them has reported.
type HolderForm struct {
	KeyIndex  string // see [SetRules]
	Condition string
	Lock      bool   // lock each holder as [Dialect.OnceWaiting] does, and fail unless all meet the condition
	NoWait    bool   // with Lock, fail like [KeyGuards].Lock if a holder is locked
	Replace   string // with Lock, assignments for the holders
	Pin       bool   // take a shared lock, and miss a holder that is locked; only with a KeyIndex
	Current   bool   // read by key with a shared lock, past the snapshot; only with a KeyIndex
}

// ReadHolders reads the result of such a statement. Each row has a position from 0, the holder's id, and
// 1 if it meets the condition.
func (r SetRows) ReadHolders(found driver.Rows) error {
	for i := range r.Len {
		r.Report(i, SetMissed, nil)
	}
	seen := make(map[string]bool) // a collation can give two rows one holder
	for found.Next() {
		var at, meets int
		var id any
		if err := found.Scan(&at, &id, &meets); err != nil {
			return err
		}
		result := SetMissed
		if meets == 1 && !seen[IDText(id)] {
			result = OnceThere
			seen[IDText(id)] = true
		}
		r.Report(at, result, id)
	}
	return nil
}

// Holder is what a lookup has found out about a key. The zero value is nothing.
type Holder struct {
	Free  bool // no row has the key
	ID    any  // of a holder that meets the condition
	Other any  // the id of a holder that does not
}

// MinKeys is the number of keys from which set statements make up for a search of their holders.
const MinKeys = 8

// HolderSteps returns the steps that visit the holders of the keys at some indexes, and update those in holders.
func (l *Layout) HolderSteps(rules SetRules, form HolderForm, keys []StoredKey, indexes []int, holders []Holder) (steps []driver.Step) {
	form.KeyIndex = rules.KeyIndex
	set := l.d.(HolderFinder).CompileHolderSet(l, form)
	for part := range slices.Chunk(indexes, rules.Rows) {
		values := make([]Args, len(part)) // a report overwrites the holder's id
		for row, i := range part {
			values[row] = Args{"group": keys[i].Group, "unique": keys[i].Key, "hold_id": cmp.Or(holders[i].ID, holders[i].Other)}
		}
		steps = append(steps, set.Steps(SetRows{
			Len:   len(part),
			Value: func(row, param int) any { return values[row][set.Names[param]] },
			Report: func(row, result int, id any) {
				holders[part[row]] = Holder{Free: id == nil && !form.Pin, Other: id}
				if result == OnceThere {
					holders[part[row]] = Holder{ID: id}
				}
			},
		})...)
	}
	return steps
}
