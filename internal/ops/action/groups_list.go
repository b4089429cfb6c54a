package action

import (
	"cmp"
	"maps"
	"slices"

	"github.com/settlemq/settle/sqlq"
)

// This file turns the groups of a table into a list of queues. No action depends on that list.

// GroupKind is how a list of queues shows a group.
type GroupKind int

// The kinds of groups.
const (
	KindQueue   GroupKind = iota
	KindDead              // dead letters
	KindUnknown           // a queue, or the rows that a consumer's SQL has moved to a group such as "sent"
)

// Group is a group that has rows.
type Group struct {
	Name string
	Kind GroupKind
	Rows Rows // the sets in which unfinished rows were found
}

// Group describes a group in which some rows were found.
func (g Groups) Group(name string, found Rows) Group {
	group := Group{Name: name, Rows: found}
	if dead := g.deadLetters(name); dead == AllRows || dead == Marked && found == Marked {
		group.Kind = KindDead
	} else if g.MovesRows && !g.isRecorded(name) {
		group.Kind = KindUnknown
	}
	return group
}

// NeedsSurvey reports whether a list of queues depends on the rows of a group, or on whether the queue that
// it is named after has any.
func (g Groups) NeedsSurvey(name string) bool {
	queue, hasName := QueueByName(name)
	dead := g.deadLetters(name)
	return dead == Marked || hasName && (dead == NoRows || g.Origin(name) != queue)
}

// Entry is a group of a table that has rows, or whose dead-letter queue has.
type Entry struct {
	// TableQueue has the group's name twice if Kind is KindDead.
	sqlq.TableQueue
	// Kind is that of the group, except that an entry with a DeadLetter of its own is a queue.
	Kind GroupKind
	// Origin is the queue that the dead letters of KindDead came from. It is empty if that is unknown,
	// or if several queues share the group.
	Origin string
	// IsPaired reports that the group is the DeadLetter of its origin, which stands for it in the list.
	IsPaired bool
}

// List is the entries of a table, sorted by name. A group that is named after its queue is only the
// DeadLetter of that queue.
type List []Entry

// List corrects results of [sqlq.Browser.Queues], which pairs groups by their names alone.
func (g Groups) List(found []sqlq.TableQueue, surveyed []Group) List {
	groups := make(map[string]Group)
	for _, one := range surveyed {
		groups[one.Name] = one
	}
	entries := make(map[string]Entry)
	add := func(name, deadLetter string) {
		e := Entry{TableQueue: sqlq.TableQueue{Name: name, DeadLetter: cmp.Or(entries[name].DeadLetter, deadLetter)}}
		if e.DeadLetter == "" {
			e.Kind = groups[name].Kind
		}
		entries[name] = e
	}
	for _, q := range found {
		dead, isGroup := groups[q.DeadLetter]
		if !isGroup || dead.Kind == KindDead && g.Origin(dead.Name) == q.Name && !g.HoldsNoJobs(q.Name) {
			add(q.Name, q.DeadLetter)
			continue
		}
		add(dead.Name, "")
		if _, hasRows := groups[q.Name]; hasRows {
			add(q.Name, "")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(entries)) {
		e := entries[name]
		if e.Kind != KindDead {
			continue
		}
		e.DeadLetter = name
		e.Origin = g.Origin(name)
		if entries[e.Origin].DeadLetter == name { // it is named after its queue
			delete(entries, name)
			continue
		}
		e.IsPaired = e.Origin != "" && !g.HoldsNoJobs(e.Origin) && entries[e.Origin].DeadLetter == ""
		if e.IsPaired {
			add(e.Origin, name)
		}
		entries[name] = e
	}
	return slices.SortedFunc(maps.Values(entries), func(a, b Entry) int { return cmp.Compare(a.Name, b.Name) })
}

// Find returns the entry with a name.
func (l List) Find(name string) (Entry, bool) {
	if i, ok := slices.BinarySearchFunc(l, name, func(e Entry, name string) int { return cmp.Compare(e.Name, name) }); ok {
		return l[i], true
	}
	return Entry{}, false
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
