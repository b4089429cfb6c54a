package schema

import (
	"fmt"
	"strings"

	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/sqlq"
)

// This file adds the job record to the claims and settlements of a row. Package internal/format/record
// defines the stored format. MySQL applies assignments from left to right, so those of the record come
// first in a statement.

// RecordValues holds the values that a settlement adds to the record. A nil value adds nothing.
type RecordValues [len(recordParams)]any

// The indexes of [RecordValues].
const (
	RecordEnding = iota // the end of the attempt's line in the history
	RecordCut           // the bytes to remove from the end of the history
	RecordState
	RecordResult
	RecordReport // the progress
)

// recordParams names the parameters of [RecordValues].
var recordParams = [...]string{"ending", "cut", "state", "result", "report"}

// RecordClaim returns the assignments that count a crash and start an attempt in the history, each
// followed by a comma. They must precede those of Attempt and LockedUntil. prefix qualifies the
// columns that they read.
func RecordClaim(l *Layout, prefix string) string {
	if !l.Has(RoleHistory) {
		return l.noteClaim(prefix)
	}
	history := prefix + l.Q(RoleHistory)
	trimmed := l.d.Join([]string{
		fmt.Sprintf("substr(%s, 1, %d)", history, record.Head), l.d.Literal(string(record.Gap)),
		fmt.Sprintf("substr(%s, length(%[1]s) - %d)", history, record.Tail-1),
	})
	return l.noteClaim(prefix) + fmt.Sprintf("%s = %s, ", l.Q(RoleHistory), l.d.Join([]string{
		fmt.Sprintf("CASE WHEN length(%s) > %d THEN %s ELSE %[1]s END", history, record.Head+1+record.Tail, trimmed),
		l.In(RoleHistory, ":started"), ClaimedAttempt(l, prefix) + " - 1",
	}))
}

// recordChange returns the assignments that an event makes to the record, if the table has one.
func (l *Layout) recordChange(e Event, per func(string) string) (c Change) {
	if !l.Has(RoleHistory) {
		return c
	}
	value := func(r Role, list string) string {
		c.Lists = append(c.Lists, list)
		return l.In(r, per(list))
	}
	set := func(r Role, expr string) { c.Set = append(c.Set, l.Q(r)+" = "+expr) }
	history := l.Q(RoleHistory)
	if e != EventAck {
		c.Lists = append(c.Lists, "cut")
		history = fmt.Sprintf("substr(%s, 1, length(%[1]s) - COALESCE(%s, 0))", history, per("cut"))
	}
	set(RoleHistory, l.d.Join([]string{history, value(RoleHistory, "ending")}))
	set(RoleProgress, fmt.Sprintf("COALESCE(%s, %s)", value(RoleProgress, "report"), l.Q(RoleProgress)))
	switch e {
	case EventAck:
		set(RoleResult, value(RoleResult, "result"))
		if l.Has(RoleCause) {
			set(RoleCause, l.Value(RoleCause, State{}))
		}
	case EventDrop:
		set(RoleFinalState, value(RoleFinalState, "state"))
	case EventDeadLetter:
		set(RoleFinalState, l.d.Literal(string(sqlq.FinalDead)))
	}
	return c
}

// completion returns the assignments that an ack or a drop makes in addition to setting ProcessedAt.
func (l *Layout) completion(e Event) []string {
	set := l.hide()
	if e == EventAck && l.Has(RoleFinalState) {
		set = append(set, l.Q(RoleFinalState)+" = "+l.d.Literal(string(sqlq.FinalSucceeded)))
	}
	return set
}

// CancelChange returns the change that cancels a row. It ends an attempt only if one is running.
func CancelChange(l *Layout) Change {
	c, _ := ChangeFor(l, EventDrop, func(name string) string {
		if name == recordParams[RecordEnding] {
			return fmt.Sprintf("CASE WHEN %s > %s THEN :%s END", l.Q(RoleLockedUntil), l.d.Now(l.Column(RoleLockedUntil)), name)
		}
		return NamedParam(name)
	})
	return c
}

// record compiles the statements that write progress, and those that surround a custom event.
func (b *builder) record() {
	l := b.l
	if l.Has(RoleHistory) {
		if b.err == nil && !b.Claim.Names(paramStarted) && (b.ClaimWrite == nil || !b.ClaimWrite.Names(paramStarted)) {
			b.err = ConfigError(b.source, "History", "this database does not support the job record", "start from sqlq.Standard")
		}
		b.Progress = b.make("", l.update(Change{Set: []string{l.Q(RoleProgress) + " = " + l.In(RoleProgress, ":report")}}))
		b.BeforeEvent = b.make("", l.updateByID(l.recordChange(EventAck, NamedParam).Set))
	} else if l.countsCrashes { // the event may move the row to another queue
		b.BeforeEvent = b.make("", l.updateByID(l.clearNote()))
	}
	if set := l.completion(EventAck); len(set) > 0 {
		b.AfterEvent = b.make("", strings.Join([]string{l.updateByID(set), "AND", l.Q(RoleProcessedAt), "IS NOT NULL"}, " "))
	}
}
