package record

import (
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf16"
	"unicode/utf8"
)

// Every stored value is ASCII, so that it fits a column of any character set, and SQL
// counts its bytes as characters.

const maxMessage = 500

// appendString appends text as a JSON string whose content has at most limit bytes. Invalid UTF-8
// becomes U+FFFD.
func appendString(out []byte, text string, limit int) []byte {
	out = append(out, '"')
	limit += len(out)
	for _, c := range text {
		before := len(out)
		switch {
		case c == '"' || c == '\\':
			out = append(out, '\\', byte(c))
		case c == '\n':
			out = append(out, `\n`...)
		case c == '\t':
			out = append(out, `\t`...)
		case c < ' ' || c > '~' || c == Gap:
			out = appendEscape(out, c)
		default:
			out = append(out, byte(c))
		}
		if len(out) > limit {
			out = out[:before]
			break
		}
	}
	return append(out, '"')
}

func appendEscape(out []byte, c rune) []byte {
	if high, low := utf16.EncodeRune(c); high != utf8.RuneError {
		return fmt.Appendf(out, `\u%04x\u%04x`, high, low)
	}
	return fmt.Appendf(out, `\u%04x`, c)
}

// ErrTooLarge reports that a value exceeds the size limit of its column.
var ErrTooLarge = errors.New("the job record's size limit is exceeded")

// Encode returns the stored form of a JSON value, which may have at most limit bytes.
func Encode(value []byte, limit int) (string, error) {
	if !json.Valid(value) {
		return "", errors.New("the value is not valid JSON")
	}
	return EncodeValid(value, limit)
}

// EncodeValid is like [Encode] for a value that is known to be valid JSON.
func EncodeValid(value []byte, limit int) (string, error) {
	ascii := 0
	for ascii < len(value) && value[ascii] < utf8.RuneSelf {
		ascii++
	}
	out := value[:ascii:ascii]
	for _, c := range string(value[ascii:]) {
		if c < utf8.RuneSelf {
			out = append(out, byte(c))
		} else { // valid JSON has such characters only in strings
			out = appendEscape(out, c)
		}
	}
	if len(out) > limit {
		return "", fmt.Errorf("%w: %d bytes of JSON, but at most %d fit; store large values elsewhere and return a reference", ErrTooLarge, len(out), limit)
	}
	return string(out), nil
}

// Encode returns the stored form of p.
func (p Progress) Encode() string {
	out := fmt.Appendf(nil, `{"done":%d,"total":%d,"message":`, p.Done, p.Total)
	return string(append(appendString(out, p.Message, maxMessage), '}'))
}
