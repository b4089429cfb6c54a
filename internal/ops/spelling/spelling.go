// Package spelling finds the names that a mistyped name may stand for.
package spelling

import (
	"cmp"
	"slices"
	"strings"
)

// Closest returns the distinct names, the most similar to name first.
func Closest(name string, names []string) []string {
	distances := make(map[string]int, len(names))
	for _, known := range names {
		distances[known] = Distance(name, known)
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(cmp.Compare(distances[a], distances[b]), cmp.Compare(a, b)) })
	return slices.Compact(names)
}

// Distance counts the insertions, deletions, substitutions and adjacent swaps that turn x into y,
// ignoring case.
func Distance(x, y string) int {
	a := []rune(strings.ToLower(x))
	b := []rune(strings.ToLower(y))
	older := make([]int, len(b)+1)
	previous := make([]int, len(b)+1)
	current := make([]int, len(b)+1)
	for j := range previous {
		previous[j] = j
	}
	for i := range a {
		current[0] = i + 1
		for j := range b {
			best := previous[j]
			if a[i] != b[j] {
				best = min(best, previous[j+1], current[j]) + 1
			}
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				best = min(best, older[j-1]+1)
			}
			current[j+1] = best
		}
		older, previous, current = previous, current, older
	}
	return previous[len(b)]
}
