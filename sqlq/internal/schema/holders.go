package schema

import (
	"context"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file finds the holders of many unique keys at a time. A key's holder is the row that has it. A publish
// that knows them can use set statements for the free keys and for the waiting holders. Every other message
// keeps its own statements.
//
// A holder can change after it was found. A set statement then fails, and its rows are repeated one by one.
// Publishing only the changed keys afterwards would take their locks out of order, or need a second commit.

// HolderFinder is a dialect with set statements for holders. It is required for [SetRules].Keys.
type HolderFinder interface {
	// CompileHolderSet returns the statement that visits the holder t of each row's key :unique in :group, in
	// order. It reports [OnceThere] if the holder meets the condition, and [SetMissed] otherwise. The id is
	// nil if there is no holder.
	CompileHolderSet(l *Layout, form HolderForm) *Set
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

// Holder is what [Layout.FindHolders] has found out about a key. The zero value is nothing.
type Holder struct {
	Free bool // no row has the key
	ID   any  // of a holder that meets the condition
}

// MinKeys is the number of keys from which set statements make up for a search of their holders.
const MinKeys = 8

// FindHolders returns the holder of each key that is wanted, or nil if there are fewer than [MinKeys]. It
// leaves out keys that occur twice, because the first message changes what the second finds. Only form.Pin
// takes locks, and it waits for none.
func (l *Layout) FindHolders(ctx context.Context, ex driver.Execer, rules SetRules, form HolderForm, keys []StoredKey, wanted func(i int) bool) ([]Holder, error) {
	var todo []int
	uses := make(map[StoredKey]int)
	for i, key := range keys {
		uses[key]++
		if key.Key != "" && wanted(i) {
			todo = append(todo, i)
		}
	}
	if todo = slices.DeleteFunc(todo, func(i int) bool { return uses[keys[i]] > 1 }); len(todo) < MinKeys {
		return nil, nil
	}
	holders := make([]Holder, len(keys))
	find := func(pin bool) error {
		form.Pin = pin
		return ex.Batch(ctx, l.HolderSteps(rules, form, keys, todo, holders))
	}
	pins := form.Pin
	err := find(false)
	if todo = slices.DeleteFunc(todo, func(i int) bool { return holders[i].ID == nil }); err == nil && pins && len(todo) > 0 {
		err = find(true)
	}
	if err != nil {
		return nil, err
	}
	return holders, nil
}

// HolderSteps returns the steps that visit the holders of the keys at some indexes, and update those in holders.
func (l *Layout) HolderSteps(rules SetRules, form HolderForm, keys []StoredKey, indexes []int, holders []Holder) (steps []driver.Step) {
	form.KeyIndex = rules.KeyIndex
	set := l.d.(HolderFinder).CompileHolderSet(l, form)
	for part := range slices.Chunk(indexes, rules.Rows) {
		values := make([]Args, len(part)) // a report overwrites the holder's id
		for row, i := range part {
			values[row] = Args{"group": keys[i].Group, "unique": keys[i].Key, "hold_id": holders[i].ID}
		}
		steps = append(steps, set.Steps(SetRows{
			Len:   len(part),
			Value: func(row, param int) any { return values[row][set.Names[param]] },
			Report: func(row, result int, id any) {
				holders[part[row]] = Holder{Free: id == nil && !form.Pin}
				if result == OnceThere {
					holders[part[row]].ID = id
				}
			},
		})...)
	}
	return steps
}
