package action

import (
	"slices"
	"strings"
)

// This file matches the names of queues against patterns.

// Wildcard stands for any text in a pattern of queues.
const Wildcard = "*"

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

// Selects reports whether one of the filter's patterns matches a name.
func (f Filter) Selects(name string) bool {
	return len(f.Queues) == 0 || slices.ContainsFunc(f.Queues, func(pattern string) bool { return Matches(pattern, name) })
}

// Names reports whether one of the filter's patterns is a name itself, without a wildcard.
func (f Filter) Names(name string) bool {
	return slices.Contains(f.Queues, name) && !strings.Contains(name, Wildcard)
}

// SelectsDeadLettersOf is like [Filter.Selects], but also reads a pattern such as "tenant-*.dead" as "tenant-*".
func (f Filter) SelectsDeadLettersOf(queue string) bool {
	return f.Selects(queue) || slices.ContainsFunc(f.Queues, func(pattern string) bool {
		return strings.Contains(pattern, Wildcard) && Matches(strings.TrimSuffix(pattern, DeadSuffix), queue)
	})
}

// SelectsDeadLettersIn reports whether the patterns select a group's dead letters: by its name, or
// through one of their queues. A group that has no single queue also stands for itself.
func (f Filter) SelectsDeadLettersIn(group string) bool {
	origin := f.Origin(group)
	if origin == "" {
		origin = group
	}
	return f.Names(group) || f.SelectsDeadLettersOf(origin) || slices.ContainsFunc(f.Owners[group], f.SelectsDeadLettersOf)
}
