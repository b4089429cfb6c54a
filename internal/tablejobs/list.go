package tablejobs

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq"
)

// This file turns classified groups into a list of queues.

// Entry is a group of a table that has rows, or whose dead-letter queue has.
type Entry struct {
	// TableQueue has the group's name twice if Kind is KindDead.
	sqlq.TableQueue
	// Kind is that of the group, except that a dead-letter group with dead letters of its own is a queue.
	Kind Kind
	// Origin is the queue that the dead letters of KindDead came from. It is empty if that is unknown,
	// or if several queues share the group.
	Origin string
	// Hidden reports that a list of queues omits the group. A group of KindDead is then the DeadLetter
	// of its origin. One of KindUnknown may be a queue without workers, so it is omitted only if the table
	// has a known queue, and SQL that moves finished rows.
	Hidden bool
}

// IsPaired reports whether the group holds the dead letters of a queue that stands for it.
func (e Entry) IsPaired() bool { return e.Kind == KindDead && e.Hidden }

// List is the entries of a table, sorted by name. A group that is named after its queue is only the
// DeadLetter of that queue.
type List []Entry

// List corrects results of [sqlq.Browser.Queues], which pairs groups by their names alone.
func (g Groups) List(found []sqlq.TableQueue, classified []Group) List {
	groups := make(map[string]Group)
	for _, one := range classified {
		groups[one.Name] = one
	}
	deadLetters := make(map[string]string) // by entry
	add := func(name, deadLetter string) { deadLetters[name] = cmp.Or(deadLetters[name], deadLetter) }
	for _, q := range found {
		dead, isGroup := groups[q.DeadLetter]
		if !isGroup || dead.ListedAs == q.Name {
			add(q.Name, q.DeadLetter)
			continue
		}
		add(dead.Name, "")
		if _, hasRows := groups[q.Name]; hasRows {
			add(q.Name, "")
		}
	}
	entries := make(map[string]Entry)
	for name, deadLetter := range deadLetters {
		entries[name] = g.entry(sqlq.TableQueue{Name: name, DeadLetter: deadLetter}, groups[name].Kind)
	}
	for name := range deadLetters {
		dead := entries[name]
		queue := entries[dead.Origin]
		if dead.Origin != "" && dead.Origin == groups[name].ListedAs && queue.DeadLetter == "" {
			queue.TableQueue = sqlq.TableQueue{Name: dead.Origin, DeadLetter: name}
			dead.Hidden = true
			entries[queue.Name] = queue
			entries[name] = dead
		}
	}
	return slices.SortedFunc(maps.Values(entries), func(a, b Entry) int { return cmp.Compare(a.Name, b.Name) })
}

func (g Groups) entry(q sqlq.TableQueue, kind Kind) Entry {
	e := Entry{TableQueue: q, Kind: kind}
	switch {
	case kind == KindDead && q.DeadLetter != "":
		e.Kind = KindQueue
	case kind == KindDead:
		e.DeadLetter = q.Name
		e.Origin = g.Origin(q.Name)
	case kind == KindUnknown:
		hasKnownQueue := len(g.Used) > 0 || len(g.Named) > 1 || len(g.Named) == 1 && !g.Named[g.Table]
		e.Hidden = q.DeadLetter == "" && g.MovesRows && hasKnownQueue
	}
	return e
}

// Find returns the entry with a name.
func (l List) Find(name string) (Entry, bool) {
	if i, ok := slices.BinarySearchFunc(l, name, func(e Entry, name string) int { return cmp.Compare(e.Name, name) }); ok {
		return l[i], true
	}
	return Entry{}, false
}

// has reports whether a group is listed with a kind.
func (l List) has(name string, kind Kind) bool {
	e, ok := l.Find(name)
	return ok && e.Kind == kind
}

// QueueWith returns the queue whose DeadLetter is another group, or "".
func (l List) QueueWith(group string) string {
	for _, e := range l {
		if e.DeadLetter == group && e.Name != group {
			return e.Name
		}
	}
	return ""
}

// DeadLetterPattern returns the pattern that selects the dead letters that a user means. The user may name
// a dead-letter group instead of its queue, and may add or omit [DeadSuffix].
func (l List) DeadLetterPattern(pattern string) string {
	queue, hasSuffix := strings.CutSuffix(pattern, DeadSuffix)
	e, isListed := l.Find(pattern)
	switch owner := l.QueueWith(pattern); {
	case owner != "" && (hasSuffix || !isListed || e.IsPaired()):
		return owner
	case isListed && e.Kind == KindDead:
		return pattern
	}
	if _, isListed := l.Find(queue); isListed {
		return queue
	}
	for _, e := range l { // such as all.dead for all, if other queues share it
		if name, _ := QueueByName(e.Name); name == queue && e.Kind == KindDead && !e.IsPaired() {
			return e.Name
		}
	}
	return queue
}
