package triage

import (
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
)

// This file finds the name under which the control table has a queue.

// StoredName returns the name under which workers report a queue of a table.
func StoredName(known []control.Queue, recorded []control.Source, p settle.Place) string {
	name := CurrentName(known, p.ControlName(), p.Queue)
	var custom []string
	for _, s := range recorded {
		if s.Place.Control != "" && s.Place.Broker == p.Broker && DefaultName(s.Place) == p.ControlName() {
			custom = append(custom, s.Place.Control)
		}
	}
	// Several names belong to tables in different databases, and any of them may be this one.
	if len(custom) == 1 && !isKnown(known, name) {
		return custom[0]
	}
	return name
}

// CurrentName returns the name under which the control table stores a queue. That is name if it is
// known. Otherwise it is the only queue with this former name, or else unqualified, unless that
// belongs to another schema.
func CurrentName(all []control.Queue, name, unqualified string) string {
	if isKnown(all, name) {
		return name
	}
	var renamed []string
	for _, q := range all {
		if slices.Contains(q.Former, unqualified) {
			renamed = append(renamed, q.Name)
		}
	}
	switch {
	case len(renamed) == 1 && name == unqualified:
		return renamed[0]
	case len(renamed) == 0 && isKnown(all, unqualified):
		return unqualified
	}
	return name
}

// DefaultName returns the control name that a place would have without a custom one.
func DefaultName(p settle.Place) string {
	p.Control = ""
	return p.ControlName()
}

func isKnown(all []control.Queue, name string) bool {
	return slices.ContainsFunc(all, func(q control.Queue) bool { return q.Known && q.Name == name })
}
