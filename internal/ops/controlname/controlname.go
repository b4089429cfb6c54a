// Package controlname finds the name under which the control table has a queue.
package controlname

import (
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
)

// Stored returns the name under which workers report a queue of a table.
func Stored(known []control.Queue, recorded []control.Source, p settle.Place) string {
	name := Current(known, p.ControlName(), p.Queue)
	var custom []string
	for _, s := range recorded {
		if s.Place.Control != "" && s.Place.Broker == p.Broker && Default(s.Place) == p.ControlName() {
			custom = append(custom, s.Place.Control)
		}
	}
	// Several names belong to tables in different databases, and any of them may be this one.
	if len(custom) == 1 && !isKnown(known, name) {
		return custom[0]
	}
	return name
}

// Current returns the name under which the control table stores a queue of a table, whose consumers may
// name its schema although the caller does not, or the reverse. That is name if it is known. Otherwise it is
// the only queue that adds a schema to name, or else unqualified, unless another schema has that queue too.
func Current(all []control.Queue, name, unqualified string) string {
	if isKnown(all, name) {
		return name
	}
	var inSchemas []string
	for _, q := range all {
		if schema, rest, _ := strings.Cut(q.Name, ":"); q.Known && rest == unqualified && !strings.Contains(schema, "/") {
			inSchemas = append(inSchemas, q.Name)
		}
	}
	switch {
	case len(inSchemas) == 1 && name == unqualified:
		return inSchemas[0]
	case len(inSchemas) == 0 && isKnown(all, unqualified):
		return unqualified
	}
	return name
}

// Default returns the control name that a place would have without a custom one.
func Default(p settle.Place) string {
	p.Control = ""
	return p.ControlName()
}

func isKnown(all []control.Queue, name string) bool {
	return slices.ContainsFunc(all, func(q control.Queue) bool { return q.Known && q.Name == name })
}
