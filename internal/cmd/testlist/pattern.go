package main

import (
	"slices"
	"strings"
)

// pattern returns the section as a value for -skip and for -run, or "" if it selects nothing. With the
// same pattern, the two flags divide the tests between them. Only the parents of divided subtests run
// under both.
//
// Package testing compiles the pattern again for every subtest. To keep it short, entries with the same
// subtests share an alternative, and names are abbreviated.
func (s *section) pattern() string {
	// The first alternative that matches even in part decides, so those with fewer levels go first.
	entries := slices.Clone(s.entries)
	slices.SortStableFunc(entries, func(a, b entry) int { return len(a.subtests) - len(b.subtests) })

	var suffixes []string
	tests := make(map[string][]string)
	for _, e := range entries {
		var suffix string
		for _, level := range e.subtests {
			suffix += "/" + level.String()
		}
		if len(tests[suffix]) == 0 && len(e.tests) > 0 {
			suffixes = append(suffixes, suffix)
		}
		tests[suffix] = append(tests[suffix], e.tests...)
	}
	var alternatives []string
	for _, suffix := range suffixes {
		alternatives = append(alternatives, s.matchOnly(tests[suffix])+suffix)
	}
	return strings.Join(alternatives, "|")
}

// matchOnly returns a regular expression for these tests, and for no other test of the package.
func (s *section) matchOnly(tests []string) string {
	others := slices.DeleteFunc(slices.Clone(s.names), func(name string) bool { return slices.Contains(tests, name) })
	var prefixes []string
	for _, name := range tests {
		prefixes = append(prefixes, abbreviate(name, others))
	}
	slices.Sort(prefixes)
	return "^(?:" + strings.Join(slices.Compact(prefixes), "|") + ")"
}

// abbreviate returns the shortest prefix of name that none of the others has, or name followed by "$".
func abbreviate(name string, others []string) string {
	for i := range name {
		if !slices.ContainsFunc(others, func(other string) bool { return strings.HasPrefix(other, name[:i]) }) {
			return name[:i]
		}
	}
	return name + "$"
}
