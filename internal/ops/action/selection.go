// Package action selects, counts and changes jobs and dead letters, for the settle command and the web UI.
//
// A tool parses its input into a [Selection], shows the user a [Plan], and calls [Plan.Apply]. A selection
// covers one queue of a table, one dead-letter queue of any backend, or many queues of a table. The package
// knows no flag and no request.
//
// Across queues, a [Directory] collects what is recorded about the groups of a table, [Filter.Scope] decides
// which of their rows a pattern covers, and a [Reader] finds those rows. The engine and package control
// implement Reader and [Registry], so this package imports neither.
package action

import (
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/sqlq"
)

// Selection says which jobs or dead letters an action covers. Exactly one of Queue, DeadLetters and Table
// is set. Every filter that is set must match.
type Selection struct {
	Queue       sqlq.Browser     // the jobs of one queue
	DeadLetters deadletter.Queue // the messages of one dead-letter queue
	Table       *Table           // the jobs of many queues, or their dead letters if States is only JobDead

	// Groups is what is recorded about the table of Queue. An Erase skips a dead letter whose queue it leaves in doubt.
	Groups Groups
	// OtherDead has dead-letter groups and tables that an Erase covers in addition to DeadLetter.
	OtherDead []string

	// JobFilter also applies to dead letters. States replaces its State.
	sqlq.JobFilter
	// States are the states of the jobs. The default is waiting; with IDs, it is every state that the
	// action applies to.
	States []sqlq.JobState
	// IDs, if not empty, selects among the rows or dead letters with these IDs.
	IDs []string
	// Since and Until bound the time of a dead letter, or of a job of Table. Until is exclusive.
	Since, Until time.Time
	// Cause is a part of a dead letter's error, in which [reason.Gap] is any text.
	Cause string
	// From is the original queue of the messages of DeadLetters.
	From string
	// AllowLoss is as in [deadletter.Filter].
	AllowLoss bool

	// Within restricts the selection to what an earlier plan has covered.
	Within *Bounds
}

// Bounds is the part of a plan that fits into a form. With the same selection, any process can make the
// plan again from it. That plan excludes later arrivals.
type Bounds struct {
	// ID is random, and identifies the plan.
	ID string
	// IDs has every ID, if there are at most maxIDs. Otherwise it is empty.
	IDs []string
	// Rows names the rows of a larger Cancel in a short form, so that it can follow them into other states. It is
	// empty if they do not fit.
	Rows string
	// AsOf excludes later rows of a table if IDs is empty; see [sqlq.JobFilter].
	AsOf string
	// Until excludes the messages that were dead-lettered later, even under a counted ID.
	Until time.Time
	// Groups has the groups of a Table that had matches, if IDs is empty.
	Groups []string
	// Count is the number of matches, or 0 if counting has stopped.
	Count int
}

// maxIDs is the most IDs in [Bounds], and in one query.
const maxIDs = 1000

// isDead reports whether the selection is of dead letters.
func (s Selection) isDead() bool {
	return s.DeadLetters != nil || s.Table != nil && slices.Equal(s.States, []sqlq.JobState{sqlq.JobDead})
}

// narrowed applies Within to the filters, and removes repeated IDs.
func (s Selection) narrowed() Selection {
	if b := s.Within; b != nil {
		s.AsOf = b.AsOf
		if len(b.IDs) > 0 {
			s.IDs = b.IDs
		}
		if !b.Until.IsZero() && (s.Until.IsZero() || b.Until.Before(s.Until)) {
			s.Until = b.Until
		}
	}
	s.IDs = unseen(make(map[string]bool), s.IDs)
	return s
}

// unseen returns the IDs that are not in seen, and adds them to it.
func unseen(seen map[string]bool, ids []string) (fresh []string) {
	for _, id := range ids {
		if !seen[id] {
			seen[id] = true
			fresh = append(fresh, id)
		}
	}
	return fresh
}

// LetterFilter returns the selection as a filter of one dead-letter queue.
func (s Selection) LetterFilter() deadletter.Filter {
	f := deadletter.Filter{
		From: s.From, Since: s.Since, Until: s.Until, Type: s.Type, Key: s.Key, ID: s.ID, MessageID: s.MessageID, Text: s.Text, Argument: s.Argument,
		Schedule: s.Schedule, StoredSchedule: s.StoredSchedule,
		Cause: reason.Part(s.Cause), AllowLoss: s.AllowLoss, AllowExpired: s.CauseID != "",
	}
	if len(s.IDs) > 0 {
		f.IDs = s.IDs
	}
	if s.CauseID != "" || strings.Contains(s.Cause, reason.Gap) {
		f.Only = func(l *deadletter.Letter) bool {
			return matchesCause(s.Cause, l.Cause) && (s.CauseID == "" || reason.Has(l.Cause, s.CauseID))
		}
	}
	return f
}

// matchesCause reports whether a cause contains the parts of a pattern in order.
func matchesCause(pattern, cause string) bool {
	for part := range strings.SplitSeq(pattern, reason.Gap) {
		_, after, found := strings.Cut(cause, part)
		if !found {
			return false
		}
		cause = after
	}
	return true
}
