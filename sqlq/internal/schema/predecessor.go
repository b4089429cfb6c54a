package schema

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"strings"
	"time"
)

// A message can lose its unique key while it is in flight: a replacement supersedes it, or it is cancelled.
// It is then the predecessor of the next message with that key, which must not start before it has ended. A
// superseded job that has steps ends only when it is finished or dropped. It is dropped if it has finished
// no step. Until then its successor waits.
//
// A predecessor key records that in the Unique column. A superseded row keeps it until the row is
// finished. A cancelled row is gone, so a row in the [HoldGroup] has the key instead. The key is a
// prefix, a hash of the unique key, and a hash that distinguishes predecessors. The hashes are
// decimal, because every collation sorts digits alike.
//
// A superseded row gets the key back if its successor is removed; see [Layout.ReturnKeys]. That must not
// happen once the successor has started, so the row then gets a [RetiredKey].
const (
	predecessorPrefix = "superseded"
	hashDigits        = 20
)

func decimalHash(s string) string {
	h := fnv.New64a()
	_, _ = h.Write([]byte(s))
	return fmt.Sprintf("%0*d", hashDigits, h.Sum64())
}

// IsPredecessorKey reports whether key is a result of [PredecessorKey].
func IsPredecessorKey(key string) bool {
	digits, ok := strings.CutPrefix(key, predecessorPrefix)
	return ok && len(digits) == 2*hashDigits && strings.Trim(digits, "0123456789") == ""
}

// PredecessorPrefix returns the start that all predecessor keys of a unique key have in common. key
// may also be one of those predecessor keys.
func PredecessorPrefix(key string) string {
	if IsPredecessorKey(key) {
		return key[:len(key)-hashDigits]
	}
	return predecessorPrefix + decimalHash(key)
}

// PredecessorKey returns the key that marks the predecessor with the given name.
func PredecessorKey(key, name string) string { return PredecessorPrefix(key) + decimalHash(name) }

// RetiredKey returns the key that replaces a predecessor key. Its first hash is that of no unique key, and
// lies outside the range that [Layout.isPredecessor] selects. Every release still drops its row.
func RetiredKey(key string) string {
	return predecessorPrefix + strings.Repeat("9", hashDigits) + decimalHash(key)
}

// isPredecessor returns the condition that a row has a predecessor key. The index of keys serves it.
func (l *Layout) isPredecessor() string {
	return fmt.Sprintf("%s IS NOT NULL AND %[1]s BETWEEN '%[2]s0' AND '%[2]s9'", l.Q(RoleUnique), predecessorPrefix)
}

// MarksPredecessors reports whether the table has a Unique column that can store predecessor keys.
func MarksPredecessors(l *Layout) bool {
	_, typed := l.d.(Server) // SQLite stores text in any column
	return l.Has(RoleUnique) && (!typed || l.Column(RoleUnique).Kind == KindText) && l.Misfit(RoleUnique, PredecessorKey("", "")) == nil
}

// CancelHold returns the values of the row that marks a cancelled message as a predecessor. The
// hold lasts for the table's lease, or for noLease if the table has another form.
func CancelHold(t *Table, key string, id any, noLease time.Duration) *UniqueKey {
	return &UniqueKey{Key: PredecessorKey(key, IDText(id)), Group: HoldGroup(t.GroupValue), HoldFor: Micros(cmp.Or(LeaseOf(t), noLease))}
}

// ExtendHold returns the statement that makes an existing hold last for :hold_for from now.
func ExtendHold(l *Layout) string {
	return fmt.Sprintf("UPDATE %s AS t SET %s = %s WHERE %s", l.Ref(), l.Q(RoleRetryAfter), l.d.Later(l.Column(RoleRetryAfter), ":hold_for"), l.HasKey(":hold_group"))
}

// MayRun returns the condition that a handler may be running a row. Without a lease, a row whose
// retry is due also meets it.
func MayRun(l *Layout, leased bool) string {
	if leased && l.Has(RoleLockedUntil) {
		held := l.Q(RoleLockedUntil) + " > " + l.d.Now(l.Column(RoleLockedUntil))
		if CanMark(l) {
			held += " AND NOT " + Marked(l, "")
		}
		return held
	}
	due := l.Q(RoleRetryAfter) + " <= " + l.d.Now(l.Column(RoleRetryAfter))
	if l.Has(RoleAttempt) {
		due += " AND " + l.Q(RoleAttempt) + " > 1"
	}
	return due
}

// PredecessorStatements are the statements that a consumer runs for predecessors. All are nil if the
// table cannot defer a successor.
type PredecessorStatements struct {
	Running         *Statement // selects the ids and keys of the queue's predecessors, each with 1 if it has not ended and else 0
	Retire          *Statement // replaces the key :unique of one that has ended with :superseded
	Begun           *Statement // selects the keys, due times and FIFO keys of those with steps, except claimed ones that have finished none; nil without that column
	Extend, Release *Statement // change a [CancelHold]; nil if the table cannot store holds
}

// ordersPredecessors reports whether consumers drop superseded rows and defer their successors.
func (l *Layout) ordersPredecessors() bool {
	return l.claims(RoleUnique) && l.Has(RoleRetryAfter) && !l.Locked() && MarksPredecessors(l)
}

// delayedUntil returns the value of the column that delays a retry or a snooze. A superseded row that
// has begun steps but finished none is not delayed, because its successor waits until a claim drops it.
func (l *Layout) delayedUntil(r Role, delay string) string {
	later := l.d.Later(l.Column(r), delay)
	if !l.Has(RoleSteps) || !l.ordersPredecessors() {
		return later
	}
	superseded := fmt.Sprintf("%s BETWEEN '%s0' AND '%[2]s9' AND length(%[1]s) = %[3]d", l.Q(RoleUnique), predecessorPrefix, len(PredecessorKey("", "")))
	return fmt.Sprintf("CASE WHEN (%s) IS TRUE AND %s IS NOT NULL AND NOT %s THEN %s ELSE %s END",
		superseded, l.Q(RoleSteps), HasFinishedStep(l, ""), l.d.Now(l.Column(r)), later)
}

func (b *builder) predecessors() {
	l := b.l
	p := &b.Predecessors
	if !l.ordersPredecessors() {
		return
	}
	key := l.Q(RoleUnique)
	until := l.Column(RoleRetryAfter)
	from := fmt.Sprintf("FROM %s WHERE %s AND ", l.Ref(), l.isPredecessor())
	marked := func(unended string) string {
		return fmt.Sprintf("SELECT %s, %s, %s %s", l.Out(RoleID, ""), l.Out(RoleUnique, ""), unended, from)
	}
	unended := MayRun(l, LeaseOf(&l.Table) > 0)
	if l.Has(RoleSteps) {
		begun := l.Q(RoleSteps) + " IS NOT NULL"
		unended = "(" + unended + " OR " + begun + ")"
		begun += fmt.Sprintf(" AND ((%s) IS NOT TRUE OR %s)", MayRun(l, true), HasFinishedStep(l, ""))
		columns := l.Out(RoleUnique, "") + ", " + l.Out(RoleRetryAfter, "")
		if l.FIFO && l.Has(RoleKey) {
			columns += ", " + l.Out(RoleKey, "")
		}
		p.Begun = b.make("", fmt.Sprintf("SELECT %s %s%s AND %s", columns, from, l.Mine(""), begun))
	}
	running := marked("CASE WHEN "+unended+" THEN 1 ELSE 0 END") + l.Mine("")
	p.Retire = b.make("", fmt.Sprintf("UPDATE %s AS t SET %s = %s WHERE %s AND (%s) IS NOT TRUE", l.Ref(), key, l.In(RoleUnique, ":superseded"), l.HasKey(":group"), unended))
	if StoresHolds(l) {
		holds := l.Q(RoleGroup) + " = " + l.In(RoleGroup, ":hold_group")
		running += fmt.Sprintf(" UNION ALL %s%s AND %s > %s", marked("1"), holds, l.Q(RoleRetryAfter), l.d.Now(until))
		p.Extend = b.make("", ExtendHold(l))
		p.Release = b.make("", fmt.Sprintf("DELETE FROM %s WHERE %s AND %s = %s", l.Ref(), holds, key, l.In(RoleUnique, ":unique")))
	}
	p.Running = b.make("", running)
}
