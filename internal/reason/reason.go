// Package reason groups dead letters by cause, so that the command and the web UI group them alike.
package reason

import (
	"crypto/sha256"
	"encoding/hex"
	"regexp"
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

// ID returns the ID of the causes that have a reason. A list cannot show the reason instead, because it
// abridges it.
func ID(reason string) string {
	sum := sha256.Sum256([]byte(reason))
	return hex.EncodeToString(sum[:5])
}

var idForm = regexp.MustCompile(`^[0-9a-f]{10}$`)

// IsID reports whether a text has the form of an ID.
func IsID(text string) bool { return idForm.MatchString(text) }

// address matches an email address in a reason.
var address = regexp.MustCompile(`[\pL\pN…_%+.-]+@[\pL\pN…_-]+(\.[\pL\pN…_-]+)*\.\pL{2,}`)

// Group returns the text and the ID of the row that a cause has in a list. Reasons that differ only in
// email addresses share a row. Its ID is not that of any reason, so each of those still selects what it did.
func Group(cause string) (text, id string) {
	reason := Of(cause)
	if strings.Contains(reason, "@") {
		if text := address.ReplaceAllLiteralString(reason, Gap+"@"+Gap); text != reason {
			return text, ID("\xff" + text) // a reason is valid UTF-8
		}
	}
	return reason, ID(reason)
}

// Has reports whether id is that of a cause's reason or of its group.
func Has(cause, id string) bool {
	_, group := Group(cause)
	return id == group || id == ID(Of(cause))
}

// Part returns the longest literal part of a reason, for use as a filter. Every cause with that
// reason contains it.
func Part(reason string) string {
	return slices.MaxFunc(strings.Split(reason, Gap), func(a, b string) int { return len(a) - len(b) })
}
