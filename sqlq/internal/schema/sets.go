package schema

import (
	"fmt"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file describes set statements, which insert many rows at a time. A set statement reports
// only a row count, so it cannot tell which row a trigger has silently discarded. It therefore
// carries a guard, and inserts nothing if the table has such a trigger.

// SetRules describes how rows can be inserted together into one table. The zero value allows
// neither set statements nor shared commits.
type SetRules struct {
	Rows  int    // the most rows in one statement; 0 if there are no set statements
	Bytes int    // the most bytes of values in one statement
	Guard string // a condition that the table discards no rows; empty if it never can
	IDs   bool   // [SetForm.IDs] is supported
	Keys  bool   // [SetForm.Keyed] and [HolderFinder] are supported
	// KeyIndex names the index of unique keys, if a set may get only keys that a lookup has found free.
	KeyIndex string
	// Reserves reports that [Layout.ReserveSteps] is supported. It needs no other set statement.
	Reserves bool

	Shares bool // unrelated callers may share a transaction
	Plain  bool // a [Sturdy] table is known to have no custom constraint or trigger
	// LockTimeout, if set, runs first in a shared transaction. It ends a wait for a lock that only
	// some of the rows need.
	LockTimeout string

	// Limit tells the user which fast path the table cannot use, and why. It is empty if none.
	Limit string
	// ChildInserts, if set, is a query for a counter of the rows that the session has written to the
	// tables that a trigger or rule may reroute rows to. It shows that a row was stored although its
	// INSERT reported none. Without it, [Dialect.Missing] decides.
	ChildInserts string
	// ChildLocks is set if ChildInserts may include writes that a trigger has rolled back. It is a query
	// for the number of those tables that the transaction has locked for writing. A rollback releases
	// the locks that it covers, so a new lock shows that a write was kept.
	ChildLocks string
}

// SetLen returns how many of n rows go into the first statement. It is at least 1. row returns the size of
// each row in turn, and whether the row can share a statement with the earlier ones.
func (r SetRules) SetLen(n int, row func(i int) (size int, joins bool)) int {
	n = min(n, r.Rows)
	total := 0
	for i := range n {
		size, joins := row(i)
		if total += size; !joins || total > r.Bytes {
			return max(i, 1)
		}
	}
	return n
}

// RowOverhead is added to the size of a row's values, for its numbers and its SQL.
const RowOverhead = 64

// SizeOf returns the total length of the strings and byte slices among values.
func SizeOf(values ...any) (size int) {
	for _, v := range values {
		switch v := v.(type) {
		case string:
			size += len(v)
		case []byte:
			size += len(v)
		}
	}
	return size
}

// SetForm selects a variant of a set statement.
type SetForm struct {
	Guard string // see [SetRules]
	IDs   bool   // report the id of each row
	Keyed bool   // the rows store the key :unique, and are skipped if it is taken; no key occurs twice in the set
	Pin   string // [KeyGuards].Pin, to run for each row after the insert

	Strict   bool   // with Keyed, fail if a key is taken
	KeyIndex string // see [SetRules]
	Probe    bool   // [KeyGuards].Probe has run for the first row, and must cover the others too
}

// Set is a compiled set statement.
type Set struct {
	// Names are the parameters of one row.
	Names []string
	// Steps returns the steps that insert rows. They may report no result if all rows are inserted.
	Steps func(rows SetRows) []driver.Step
}

// JoinSets returns the set that runs each of sets for the same rows. A later result replaces an earlier one.
func JoinSets(sets ...*Set) *Set {
	joined := &Set{Steps: func(rows SetRows) (steps []driver.Step) {
		for _, set := range sets {
			steps = append(steps, set.Steps(rows)...)
			value := rows.Value
			rows.Value = func(row, param int) any { return value(row, len(set.Names)+param) }
		}
		return steps
	}}
	for _, set := range sets {
		joined.Names = append(joined.Names, set.Names...)
	}
	return joined
}

// Getters returns a function for each of Names that reads the parameter from a row's values.
func (s *Set) Getters() []func(*Values) any {
	all := make([]func(*Values) any, len(s.Names))
	for i, name := range s.Names {
		p := Param(slices.Index(paramNames[:], name))
		all[i] = func(v *Values) any { return v.of(p) }
	}
	return all
}

// The results of a row in a set, in addition to those of [Dialect.Once].
const (
	SetSkipped = -2 // the guard failed, so the row was not inserted
	SetPartial = -3 // some rows of the set were discarded despite the guard
	SetMissed  = -5 // the row's key has an unexpected holder, which an insert has locked; the row needs its own statements
)

// ErrSetPartial is the error of the rows that have the result [SetPartial].
var ErrSetPartial = fmt.Errorf("%w: a newly created trigger or rule discarded some rows of the batch; roll back if possible, and retry", settle.ErrUnconfirmed)

// SetRows are the rows of one set statement.
type SetRows struct {
	Len int
	// Value returns a row's value for the parameter with the given index in [Set.Names].
	Value func(row, param int) any
	// Report receives a row's result, such as [OnceDone], and its id or nil.
	Report func(row, result int, id any)
}

// ReportCount reports the results of a statement that has inserted n rows.
func (r SetRows) ReportCount(n int64) {
	result := SetPartial
	switch n {
	case int64(r.Len):
		result = OnceDone
	case 0:
		result = SetSkipped
	}
	for i := range r.Len {
		r.Report(i, result, nil)
	}
}

// ReportIDs reports the results of a statement that has inserted the rows with these ids, in order.
func (r SetRows) ReportIDs(ids []any) {
	if len(ids) != r.Len {
		r.ReportCount(int64(len(ids)))
		return
	}
	for i, id := range ids {
		r.Report(i, OnceDone, id)
	}
}

// ScanIDs reads a result of one column.
func (r SetRows) ScanIDs(rows driver.Rows) ([]any, error) {
	ids := make([]any, 0, r.Len)
	var id any
	for rows.Next() {
		if err := rows.Scan(&id); err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, nil
}

// ReplaceParams replaces each named parameter in text with the result of by. It also returns the
// names in the order of their occurrence.
func ReplaceParams(text string, by func(name string) string) (sql string, names []string) {
	sql, _ = replaceNames(text, func(name string) (string, error) {
		names = append(names, name)
		return by(name), nil
	})
	return sql, names
}
