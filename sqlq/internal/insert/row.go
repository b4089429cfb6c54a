// Package insert plans how the messages of one call that have unique keys are inserted, for queue
// tables and the outbox. It does no I/O, and messages without a key have no part in a plan.
//
// A call must have the results of one call for each message, in fewer statements. A [Plan] therefore
// looks up the holders of many keys at a time. A key's holder is the row that has it. Each [Row] then
// gets a [Way], and consecutive rows with the same way share a set statement.
//
// A holder can change after the lookup. The set statement then fails as a whole, and the plan is
// replaced. Sending only the changed keys afterwards would take their locks out of order, or need a
// second commit.
package insert

import (
	"cmp"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Kind says how long a message has its key.
type Kind int

// The kinds of unique key.
const (
	Plain     Kind = iota // until the message is done
	Waiting               // while the message waits
	Replacing             // like Waiting, and a duplicate replaces the waiting message
	Timed                 // for Unique.For and UniqueWhileKept; a separate row, the hold, has the key
)

// Way is how a row reaches the table.
type Way int

// The ways. All but the first two are set statements.
const (
	Single    Way = iota // with statements of its own, which handle any holder
	Duplicate            // with no statement, because its holder keeps the key
	Unchecked            // without a lookup, because the set itself skips the keys that are taken
	Free                 // the key had no holder
	Lock                 // the holder waits; the set locks or replaces it
	Renew                // the hold has expired; the set renews it and inserts the message
)

// Shape is what the rows of one set statement have in common.
type Shape struct {
	Kind Kind
	Way  Way
	// Late reports that the row is sent after later rows. It takes its lock out of order, so it must
	// fail instead of waiting.
	Late bool
}

// Form returns the form of the set statement that inserts rows of this shape into l. withID reports that they bring
// their ids, and probes that they must not wait for a lock.
//
// A set for free keys fails if a key is taken after all, unless it may wait and can skip that key. To skip it, the set
// must tell its own rows from the holders by their ids.
func (s Shape) Form(rules schema.SetRules, l *schema.Layout, withID, probes bool) schema.SetForm {
	skips := !probes && rules.KeyIndex != "" && rules.IDs && (withID || l.Column(schema.RoleID).AutoIncrement)
	return schema.SetForm{Keyed: true, Strict: s.Way == Free && !skips, Probe: probes, Guard: rules.Guard, KeyIndex: rules.KeyIndex}
}

// Row is a message with a unique key. The caller sets StoredKey, Kind and the next four fields.
type Row struct {
	schema.StoredKey // of a Timed key, that of its hold
	Shape
	HoldID   any  // the id for a new hold, or nil if the database generates it
	NoLookup bool // the row's holder is not looked up
	Reserves bool // on InnoDB, even a single hold is reserved, so that concurrent publishers cannot deadlock over it
	Ordered  bool // a later message has the same Message.Key, and must not overtake this one

	Holder   any  // the holder's id, for Duplicate, Lock and Renew
	Repeated bool // a later row has the same key
	ByKey    bool // [Table].Reserve has locked the hold by its key
}

// Forget gives up what a lookup has found out about a row that is still to be sent. It reports whether
// that changes the row's way. The row may be nil.
func (r *Row) Forget() bool {
	if r == nil || r.Way < Free {
		return false
	}
	r.Shape = Shape{Kind: r.Kind}
	r.Holder = nil
	return true
}

// Guard returns the statement that makes the row's insert fail instead of waiting for its key, or "". An impatient
// transaction does not wait for a committed row that is locked either.
func (r *Row) Guard(g schema.KeyGuards, impatient bool) string {
	switch {
	case impatient && g.Lock == "": // the server limits the waits
		return ""
	case impatient && r.Kind == Timed:
		return g.LockHold
	case impatient && r.Kind != Plain:
		return g.Lock
	case r.Kind == Timed:
		return g.ProbeHold
	}
	return g.Probe
}

// Compare orders rows by their stored keys. Transactions that lock holds in this order cannot
// deadlock over them.
func Compare(a, b *Row) int { return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Key, b.Key)) }

// SameSet returns a function that is called for consecutive rows, and reports whether each can join
// the set of the earlier ones. A repeated key cannot, because its statement must see the row that has
// the key by then.
func SameSet(first *Row) func(*Row) bool {
	seen := make(map[schema.StoredKey]bool)
	return func(r *Row) bool {
		if r == nil || r.Shape != first.Shape || seen[r.StoredKey] {
			return false
		}
		if r.Repeated && r.Way != Single {
			seen[r.StoredKey] = true
		}
		return true
	}
}

// Repeats finds the rows that repeat a key and cannot change the result. Each would cost several
// statements, and on PostgreSQL a row version that all later ones visit. The result maps their indexes to
// that of the row which decides: the first with the key, or the last if the rows replace each other.
//
// rows is nil for messages without a key. A key keeps all its rows unless alike holds for each of them
// and the first.
func Repeats(rows []*Row, alike func(i, first int) bool) map[int]int {
	byKey := make(map[schema.StoredKey][]int)
	for i, r := range rows {
		if r != nil {
			byKey[r.StoredKey] = append(byKey[r.StoredKey], i)
		}
	}
	repeats := make(map[int]int)
	for _, all := range byKey {
		decisive, others := all[0], all[1:]
		if len(others) == 0 || slices.ContainsFunc(others, func(i int) bool { return !alike(i, all[0]) }) {
			continue
		}
		if last := len(others) - 1; rows[decisive].Kind == Replacing {
			decisive, others = others[last], others[:last]
		}
		for _, i := range others {
			repeats[i] = decisive
		}
	}
	return repeats
}
