package job

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle/internal/format/steplog"
)

// This file computes what a write changes in the stored names. It visits only the names that can have changed, so
// that the cost of a step does not grow with the number of earlier ones.

// change returns the write that stores e, unless that is nil, and the owners of the names that have begun. It drops
// the entries of finished iterations. closed lists the names that it retires or forgets.
func (n *stepNames) change(column *steplog.Column, e *steplog.Entry) (change steplog.Change, closed []string) {
	find := func(name string) (steplog.Entry, bool) {
		if e != nil && e.Name == name {
			return *e, true
		}
		return column.Find(name)
	}
	changed := maps.Clone(n.rescoped)
	if e != nil && e.Result != nil { // the job's latest result replaces earlier ones
		maps.Copy(changed, n.withResult)
	}
	if e != nil {
		changed[e.Name] = true
		change.HasChildren = e.Batch != ""
	}

	// An iteration finishes when its loop is stored. An abandoned step may also arrive after that.
	candidates := changed
	if !n.swept || e != nil && e.Kind == steplog.Loop {
		candidates = maps.Clone(n.inLoops)
		maps.Copy(candidates, changed)
	}
	change.Begun = map[string]string{}
	for name := range n.begun {
		if _, stored := find(name); !stored {
			change.Begun[name] = n.owners[name]
		}
	}
	for _, name := range slices.Sorted(maps.Keys(candidates)) {
		owner := n.owner(name)
		entry, stored := find(name)
		_, isOpen := n.owners[name]
		if entry.Kind == steplog.Await || !n.isOver(owner, find) { // a signal is kept, so that it cannot be received again
			continue
		}
		change.Drop = append(change.Drop, name)
		switch {
		case !isOpen:
			continue
		case hasPrefix(name, owner):
		case stored:
			change.Retire = append(change.Retire, name)
		default: // the failed step of a finished iteration keeps its scope, which beginTry reads
			continue
		}
		delete(change.Begun, name)
		closed = append(closed, name)
	}

	for name := range changed {
		entry, stored := find(name)
		if !stored {
			continue
		}
		if e != nil && e.Result != nil && name != e.Name {
			entry.Result = nil
		}
		entry.Scope = n.owner(name)
		change.Put = append(change.Put, entry)
	}
	return change, closed
}

// isOver reports whether scope is a finished iteration, or lies in one.
func (n *stepNames) isOver(scope string, find func(name string) (steplog.Entry, bool)) bool {
	for range len(n.owners) + len(n.retired) { // an edited log could have a cycle
		loop, iteration, inLoop := strings.CutLast(scope, "[")
		if !inLoop {
			break
		}
		entry, _ := find(loop)
		if i, err := strconv.Atoi(strings.TrimSuffix(iteration, "]/")); err == nil && i < entry.Iterations {
			return true
		}
		scope = n.owner(loop)
	}
	return scope == steplog.Retired
}

// hasPrefix reports whether reserve has added the prefix of scope to name.
func hasPrefix(name, scope string) bool {
	return scope != steplog.Retired && strings.HasPrefix(name, scope)
}

// adopt records that the results of change are stored.
func (n *stepNames) adopt(change steplog.Change, closed []string) {
	n.swept = true
	n.storedBegun = change.Begun
	for _, e := range change.Put {
		delete(n.begun, e.Name)
		delete(n.rescoped, e.Name)
		delete(n.withResult, e.Name)
		if e.Result != nil {
			n.withResult[e.Name] = true
		}
		if e.Kind == steplog.Await {
			delete(n.inLoops, e.Name)
		}
	}
	for _, name := range closed {
		if owner := n.owner(name); hasPrefix(name, owner) {
			delete(n.used, name)
		} else {
			n.retired[name] = owner
		}
		delete(n.owners, name)
		for _, set := range []nameSet{n.begun, n.inLoops, n.rescoped, n.withResult} {
			delete(set, name)
		}
	}
}
