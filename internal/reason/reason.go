// Package reason groups dead letters by cause, so that the command and the web UI group them alike.
package reason

import (
	"slices"
	"strings"
	"unicode"
)

// Gap replaces the parts of a cause that differ between messages.
const Gap = "…"

// maxReason is the number of bytes of a cause that are used. A reason has to fit in a URL.
const maxReason = 300

// Of returns the reason for a cause. It replaces each word that has four or more digits, such as an
// order number, with Gap. So `order 48151: no stock` and `order 48152: no stock` have the same
// reason, but the HTTP statuses 404 and 503 stay distinct.
func Of(cause string) string {
	if len(cause) > maxReason {
		cause = cause[:maxReason]
	}
	cause = strings.ToValidUTF8(cause, Gap)
	var b strings.Builder
	for len(cause) > 0 {
		end := strings.IndexFunc(cause, func(r rune) bool { return !isWord(r) })
		switch {
		case end < 0:
			end = len(cause)
		case end == 0:
			end = strings.IndexFunc(cause, isWord)
			if end < 0 {
				end = len(cause)
			}
		}
		if word := cause[:end]; digits(word) < 4 {
			b.WriteString(word)
		} else {
			b.WriteString(Gap)
		}
		cause = cause[end:]
	}
	return b.String()
}

func isWord(r rune) bool {
	return unicode.IsLetter(r) || unicode.IsDigit(r) || r == '-' || r == '_'
}

func digits(word string) (n int) {
	for _, r := range word {
		if unicode.IsDigit(r) {
			n++
		}
	}
	return n
}

// Part returns the longest literal part of a reason, for use as a filter. Every cause with that
// reason contains it.
func Part(reason string) string {
	return slices.MaxFunc(strings.Split(reason, Gap), func(a, b string) int { return len(a) - len(b) })
}
