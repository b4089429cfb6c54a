// Package reason groups failed jobs and dead letters by cause, so that the command and the web UI group
// them alike.
//
// [Of] and [ID] return the reasons and IDs that users pass in scripts and links. [Group] decides which
// causes share a row.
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

// maxReason is the number of bytes of a cause that [Of] uses. A reason has to fit in a URL.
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

func digits(word string) int { return count(word, unicode.IsDigit) }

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

// withoutAddresses returns a reason without its email addresses, and the ID of all such reasons.
func withoutAddresses(reason string) (text, id string) {
	if text = hideAddresses(reason); text != reason {
		return text, ID("\xff" + text) // a reason is valid UTF-8
	}
	return reason, ID(reason)
}

func hideAddresses(text string) string {
	if !strings.Contains(text, "@") {
		return text
	}
	return address.ReplaceAllLiteralString(text, Gap+"@"+Gap)
}

// Group returns the text of the row that a cause has in a list, and an ID that selects the cause and
// nothing outside that row. Causes share a row if they have the same text, in which Gap replaces
// whatever varies between occurrences.
//
// If only long numbers and email addresses vary, the ID is that of the cause's reason, which earlier
// releases understand. Otherwise it is [RowID]. A row whose causes have different IDs needs RowID too.
func Group(cause string) (text, id string) {
	text, isPlain := mask(cause)
	if known, id := withoutAddresses(Of(cause)); isPlain && known == text && len(cause) < maxReason {
		return text, id
	}
	return text, RowID(text)
}

// RowID returns the ID that selects all causes for which [Group] returns text. It is not the ID of any
// reason, so each of those still selects what it did.
func RowID(text string) string { return ID("\xfe" + text) }

// IsExact reports whether the ID of a cause's reason selects no other cause.
func IsExact(cause string) bool { return len(cause) < maxReason && !strings.Contains(Of(cause), Gap) }

// Has reports whether id selects a cause.
func Has(cause, id string) bool {
	reason := Of(cause)
	if _, group := withoutAddresses(reason); id == group || id == ID(reason) {
		return true
	}
	text, _ := mask(cause)
	return id == RowID(text)
}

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

// Part returns the longest literal part of a reason, for use as a filter. Every cause with that
// reason contains it.
func Part(reason string) string {
	return slices.MaxFunc(strings.Split(reason, Gap), func(a, b string) int { return len(a) - len(b) })
}
