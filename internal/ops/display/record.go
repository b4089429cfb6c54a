package display

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"unicode"
)

// Progress describes a handler's report. It is empty if there is none.
func Progress(done, total int64, message string) string {
	switch {
	case total > 0:
		return strings.TrimSuffix(fmt.Sprintf("%d of %d: %s", done, total, message), ": ")
	case done > 0:
		return strings.TrimSuffix(fmt.Sprintf("%d: %s", done, message), ": ")
	}
	return message
}

// Outcome describes the outcome of an attempt, which is empty if the attempt has no end. current
// reports that it is the last attempt of a running job.
func Outcome(outcome string, current bool) string {
	switch {
	case outcome != "":
		return outcome
	case current:
		return "running"
	}
	return "no end: the worker crashed or lost the lease"
}

// Unsuccessful describes the completed jobs that did not succeed. It is empty if there are none.
func Unsuccessful(dropped, cancelled, expired int) string {
	var parts []string
	for i, n := range []int{dropped, cancelled, expired} {
		if n > 0 {
			parts = append(parts, fmt.Sprint(n, []string{" dropped", " cancelled", " expired"}[i]))
		}
	}
	return strings.Join(parts, ", ")
}

// jsonEscape matches the escape of one character, which may be a surrogate pair.
var jsonEscape = regexp.MustCompile(`(\\ud[89ab]..)?\\u....|\\.`)

// Unescape makes stored JSON, which is ASCII, readable by restoring its printable characters.
func Unescape(stored []byte) []byte {
	return jsonEscape.ReplaceAllFunc(stored, func(escape []byte) []byte {
		var text string
		if json.Unmarshal(fmt.Appendf(nil, `"%s"`, escape), &text) != nil ||
			strings.ContainsFunc(text, func(r rune) bool { return !unicode.IsPrint(r) || r == '"' || r == '\\' }) {
			return escape
		}
		return []byte(text)
	})
}
