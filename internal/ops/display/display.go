// Package display bounds how much of a message the command and the web UI show.
package display

import (
	"bytes"
	"encoding/json"
	"unicode/utf8"
)

// Limit is the most that is shown of a message's body, of its headers and fields, or of an error,
// in bytes.
const Limit = 256 << 10

// Cut returns at most limit bytes of text, without splitting a UTF-8 sequence.
func Cut[T ~string | ~[]byte](text T, limit int) T {
	if len(text) <= limit {
		return text
	}
	end := limit
	for end > 0 && end > limit-utf8.UTFMax+1 && !utf8.RuneStart(text[end]) {
		end--
	}
	return text[:end]
}

// Indent pretty-prints a JSON body. It returns false if body is not JSON or if the result would
// exceed Limit: indentation grows with the square of the nesting depth.
func Indent(body []byte) ([]byte, bool) {
	if len(body) > Limit || !json.Valid(body) || indentedSize(body) > Limit {
		return nil, false
	}
	var out bytes.Buffer
	_ = json.Indent(&out, bytes.TrimSpace(body), "", "  ") // it is valid
	return out.Bytes(), true
}

// indentedSize returns an upper bound for the size of valid JSON after indentation.
func indentedSize(body []byte) int {
	size := len(body)
	depth := 0
	quoted := false
	for i := 0; i < len(body) && size <= Limit; i++ {
		switch c := body[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == ':':
			size++
		case c == '{', c == '[':
			depth++
			size += 1 + 2*depth
		case c == '}', c == ']':
			depth--
			size += 1 + 2*depth
		case c == ',':
			size += 1 + 2*depth
		}
	}
	return size
}
