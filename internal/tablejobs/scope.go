package tablejobs

import (
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// This file decides which groups a selection across queues covers.

// Wildcard stands for any text in a pattern of queues.
const Wildcard = "*"

// Purpose is what a caller does with the jobs that it selects.
type Purpose int

// The purposes of a selection.
const (
	Listing    Purpose = iota
	Changing           // run now, run again, change the priority or redrive
	Destroying         // cancel or delete
)

// Reach is how closely patterns identify a group.
type Reach int

// The reaches, in increasing order.
const (
	Unmatched  Reach = iota
	ByWildcard       // a pattern that matches any name
	ByPattern
	ByName
)

// Matches reports whether a name matches a pattern.
func Matches(pattern, name string) bool {
	first, rest, more := strings.Cut(pattern, Wildcard)
	if !more {
		return name == pattern
	}
	name, ok := strings.CutPrefix(name, first)
	for ok {
		var part string
		if part, rest, more = strings.Cut(rest, Wildcard); !more {
			return strings.HasSuffix(name, part)
		}
		_, name, ok = strings.Cut(name, part)
	}
	return false
}

// Reach returns the closest match of a name with one of the patterns. No pattern is like [Wildcard].
func (Groups) Reach(name string, patterns ...string) (reach Reach) {
	if len(patterns) == 0 {
		return ByWildcard
	}
	for _, pattern := range patterns {
		switch {
		case !Matches(pattern, name):
		case !strings.Contains(pattern, Wildcard):
			return ByName
		case strings.Trim(pattern, Wildcard) == "":
			reach = max(reach, ByWildcard)
		default:
			reach = ByPattern
		}
	}
	return reach
}

// Scope is how a selection treats a group.
type Scope int

// The scopes of a group.
const (
	Outside Scope = iota // no pattern matches it, or it has no rows of that kind
	Covered
	Skipped // it is of KindUnknown, so its rows may have finished
	Spared  // the action could destroy rows that are not what they are listed as
)

// Scope returns how the filter treats the rows of a group that are in a state. Naming a group, or the
// queue that it is listed as, covers it.
func (f Filter) Scope(g Group, state sqlq.JobState) Scope {
	reach := f.reachOf(g, state)
	isUnknown := g.Kind == KindUnknown && reach == ByWildcard
	destroys := f.Purpose == Destroying && reach != ByName
	switch {
	case reach == Unmatched:
		return Outside
	case state == sqlq.JobCompleted && isUnknown && f.Purpose != Listing: // a copy would wait in that group
		return Skipped
	case state == sqlq.JobCompleted:
		return Covered
	case !g.Unfinished:
		return Outside
	case isUnknown:
		return Skipped
	case state != sqlq.JobDead && g.Kind == KindDead:
		return Outside
	case state != sqlq.JobDead && destroys && g.MayBeDead:
		return Spared
	case state != sqlq.JobDead:
		return Covered
	case !g.HasDeadLetters() && g.MayBeDead:
		return Spared
	case !g.HasDeadLetters():
		return Outside
	case destroys && g.MayWait, g.IsGuarded && f.Purpose != Listing && reach != ByName:
		return Spared
	}
	return Covered
}

// reachOf returns how closely the patterns identify the rows of a group that are in a state.
func (f Filter) reachOf(g Group, state sqlq.JobState) Reach {
	if f.Reach(g.Name, f.Queues...) == ByName {
		return ByName
	}
	return f.Reach(g.nameFor(state), f.Queues...)
}

// Doubts reports whether the filter destroys the rows of a group in a state, although nothing confirms
// what they are. The caller warns of it with [DoubtReason].
func (f Filter) Doubts(g Group, state sqlq.JobState) bool {
	if f.Purpose != Destroying || f.Scope(g, state) != Covered || f.reachOf(g, state) == ByName {
		return false
	}
	if state == sqlq.JobDead {
		return g.IsDoubtful
	}
	return g.Kind == KindUnknown && f.MovesRows
}

// DoubtReason says why an action on a state may harm a group that [Filter.Doubts] reports.
func DoubtReason(state sqlq.JobState) string {
	if state == sqlq.JobDead {
		return "its queue is unknown, so its rows may be waiting for a consumer"
	}
	return "no consumer is known, so its rows may have finished"
}

// MayMatch reports whether the filter's patterns may match a group that is not yet classified.
func (f Filter) MayMatch(group string) bool {
	origin := f.Origin(group)
	return f.Reach(group, f.Queues...) != Unmatched || origin != "" && f.Reach(origin, f.Queues...) != Unmatched
}

// SparedReason says why an action on a state leaves a group unchanged.
func SparedReason(state sqlq.JobState) string {
	if state == sqlq.JobDead {
		return "its rows may be waiting for a consumer"
	}
	return "its rows may be dead letters"
}
