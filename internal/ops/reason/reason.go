// Package reason groups failed jobs and dead letters by cause, so that the command and the web UI group
// them alike.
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

// maxReason is the number of bytes at the start of a long cause that decide its row.
const maxReason = 300

func isWord(r rune) bool {
	return unicode.IsLetter(r) || unicode.IsDigit(r) || r == '-' || r == '_'
}

func digits(word string) int { return count(word, unicode.IsDigit) }

var idForm = regexp.MustCompile(`^[0-9a-f]{10}$`)

// IsID reports whether a text has the form of an ID.
func IsID(text string) bool { return idForm.MatchString(text) }

// address matches an email address.
var address = regexp.MustCompile(`[\pL\pN…_%+.-]+@[\pL\pN…_-]+(\.[\pL\pN…_-]+)*\.\pL{2,}`)

func hideAddresses(text string) string {
	if !strings.Contains(text, "@") {
		return text
	}
	return address.ReplaceAllLiteralString(text, Gap+"@"+Gap)
}

// Group returns the text and the ID of the row that a cause has in a list. Causes share a row if they have
// the same text, in which Gap replaces whatever varies between occurrences.
func Group(cause string) (text, id string) {
	text = mask(cause)
	return text, RowID(text)
}

// RowID returns the ID of the row with a text. A list cannot show the text instead, because it abridges it.
func RowID(text string) string {
	sum := sha256.Sum256([]byte("\xfe" + text)) // the prefix keeps the IDs that users have stored
	return hex.EncodeToString(sum[:5])
}

// Has reports whether a cause is in the row with an ID.
func Has(cause, id string) bool { return id == RowID(mask(cause)) }

// Abridge shortens a cause to its first head and its last tail bytes, with Gap between them. It splits no
// character. The end matters, because a wrapped error has its reason there.
func Abridge(cause string, head, tail int) string {
	if len(cause) <= head+len(Gap)+tail {
		return cause
	}
	start := strings.ToValidUTF8(cause[:head], "")
	end := strings.ToValidUTF8(cause[len(cause)-tail:], "")
	return start + Gap + end
}

// Part returns the longest literal part of a row's text, for use as a filter. Every cause in that
// row contains it.
func Part(text string) string {
	return slices.MaxFunc(strings.Split(text, Gap), func(a, b string) int { return len(a) - len(b) })
}
