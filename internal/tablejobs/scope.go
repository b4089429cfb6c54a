package tablejobs

import (
	"maps"
	"slices"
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

// Match returns how closely the filter's patterns identify a name.
func (f Filter) Match(name string) Reach { return f.Reach(name, f.Queues...) }

// Reach is like [Filter.Match] for any patterns. No pattern is like [Wildcard].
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
	Spared  // its rows may not be what they are listed as, or may belong to other queues
)

// Scope returns how the filter treats the rows of a group that are in a state. Naming a group, or the
// queue that it is listed as, covers it, unless the action would also change the dead letters of other queues.
func (f Filter) Scope(g Group, state sqlq.JobState) Scope {
	reach := f.reachOf(g, state)
	acts := f.Purpose != Listing
	mayHaveFinished := g.Kind == KindUnknown && (reach == ByWildcard || reach == ByPattern && acts && f.MovesRows)
	switch {
	case reach == Unmatched && state == sqlq.JobDead && (g.HasDeadLetters() || g.MayBeDead) && f.matchesOwner(g.Name):
		return Spared // it may hold dead letters of a selected queue, but is not listed as that queue
	case reach == Unmatched:
		return Outside
	case state == sqlq.JobCompleted && mayHaveFinished && acts: // a copy would wait in that group
		return Skipped
	case state == sqlq.JobCompleted:
		return Covered
	case !g.Unfinished:
		return Outside
	case mayHaveFinished:
		return Skipped
	case state == sqlq.JobDead:
		return f.scopeOfDeadLetters(g, reach == ByName)
	}
	return f.scopeOfJobs(g, reach == ByName)
}

// scopeOfJobs returns the scope of the waiting and running jobs of a group that the patterns match.
func (f Filter) scopeOfJobs(g Group, isNamed bool) Scope {
	isConsumed := g.Kind == KindDead && !isNamed && f.Listed.has(g.Name, KindQueue)
	switch {
	case isConsumed && f.HasFinalState:
		return Spared
	case isConsumed: // no row shows whether it is a dead letter or a job of the group's consumer
		return Covered
	case g.Kind == KindDead:
		return Outside
	case g.MayBeDead && f.Purpose == Destroying && !isNamed:
		return Spared
	}
	return Covered
}

// scopeOfDeadLetters returns the scope of the dead letters of a group that the patterns match.
func (f Filter) scopeOfDeadLetters(g Group, isNamed bool) Scope {
	_, hasName := QueueByName(g.Name)
	switch {
	case !g.HasDeadLetters() && g.MayBeDead:
		return Spared
	case !g.HasDeadLetters():
		return Outside
	case !isNamed && f.Purpose != Listing && (g.IsGuarded || g.IsBacklog):
		return Spared
	case !isNamed && f.Purpose == Destroying && g.MayWait:
		return Spared
	case f.Listed != nil && !hasName && !f.Listed.has(g.Name, KindDead): // its rows are listed as jobs
		return Outside
	case f.Listed != nil && !isNamed && g.IsGuarded: // listing it as a dead-letter queue would fail
		return Spared
	case f.actsForOthers(g.Name):
		return Spared
	}
	return Covered
}

// ForJobs returns the filter for an action on jobs. Only cancelling can harm a finished row, so the other
// actions cover every group that Listed shows.
func (f Filter) ForJobs(action sqlq.JobAction) Filter {
	f.Purpose = Destroying
	if action == sqlq.JobCancel {
		return f
	}
	f.Purpose = Changing
	named := make(map[string]bool)
	maps.Copy(named, f.Named)
	for _, e := range f.Listed {
		if e.Kind == KindUnknown && !e.Hidden {
			named[e.Name] = true
		}
	}
	f.Named = named
	return f
}

// reachOf returns how closely the patterns identify the rows of a group that are in a state. In Listed, the
// name of a consumed dead-letter group stands for that consumer's dead letters.
func (f Filter) reachOf(g Group, state sqlq.JobState) Reach {
	reach := f.Match(g.Name)
	if state != sqlq.JobDead || reach == ByName && f.Listed == nil {
		return reach
	}
	return f.Match(g.ListedAs)
}

// matchesOwner reports whether the patterns match a queue that may dead-letter into a group.
func (f Filter) matchesOwner(group string) bool {
	matches := func(queue string) bool { return queue != "" && f.Match(queue) != Unmatched }
	return matches(f.Origin(group)) || slices.ContainsFunc(f.Owners[group], matches)
}

// actsForOthers reports whether the filter would delete from a shared group, or redrive it without a
// destination, although it selects only some of the queues that share it.
func (f Filter) actsForOthers(group string) bool {
	matched := func(queue string) bool { return f.Match(queue) != Unmatched }
	unmatched := func(queue string) bool { return !matched(queue) }
	isNamed := f.Match(group) == ByName || slices.ContainsFunc(f.GivenGroups, func(pattern string) bool { return Matches(pattern, group) })
	owners := f.Owners[group]
	acts := f.Purpose == Destroying || f.Purpose == Changing && !f.HasDestination
	return acts && !isNamed && slices.ContainsFunc(owners, matched) && slices.ContainsFunc(owners, unmatched)
}

// MayMatch reports whether the filter's patterns may match a group that is not yet classified.
func (f Filter) MayMatch(group string) bool {
	return f.Match(group) != Unmatched || f.matchesOwner(group)
}

// Doubts reports whether the filter destroys the rows of a group in a state, although nothing confirms
// what they are. The caller warns of it with [DoubtReason].
func (f Filter) Doubts(g Group, state sqlq.JobState) bool {
	deletes := f.Purpose == Destroying && state == sqlq.JobDead && f.Scope(g, state) == Covered
	return deletes && g.IsDoubtful && f.reachOf(g, state) != ByName
}

// DoubtReason says why an action may harm a group that [Filter.Doubts] reports. The unused state lets the
// command of the last release build with this module.
func DoubtReason(sqlq.JobState) string {
	return "its queue is unknown, so its rows may be waiting for a consumer"
}

// Sharing returns the queues that share a group, if that is why its dead letters are [Spared].
func (f Filter) Sharing(group string) []string {
	owners := f.Owners[group]
	if len(owners) > 1 && (f.actsForOthers(group) || f.Match(group) == Unmatched) {
		return owners
	}
	return nil
}

// SparedReason says why an action on a state leaves a group unchanged, unless [Filter.Sharing] does.
func SparedReason(state sqlq.JobState) string {
	if state == sqlq.JobDead {
		return "its rows may be waiting for a consumer"
	}
	return "its rows may be dead letters"
}
