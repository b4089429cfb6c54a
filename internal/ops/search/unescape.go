package search

import (
	"bytes"
	"encoding/hex"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// unescape returns a copy of b with its JSON escapes decoded. b need not be JSON, so a backslash that
// begins no escape stays.
func unescape(b []byte) []byte {
	out := make([]byte, 0, len(b))
	for {
		i := bytes.IndexByte(b, '\\')
		if i < 0 {
			return append(out, b...)
		}
		r, size := decodeEscape(b[i:])
		out = utf8.AppendRune(append(out, b[:i]...), r)
		b = b[i+size:]
	}
}

// decodeEscape returns the character that b begins with, and its length. b[0] is a backslash.
func decodeEscape(b []byte) (r rune, size int) {
	if r, ok := codeUnit(b); ok {
		low, _ := codeUnit(b[unitSize:])
		if pair := utf16.DecodeRune(r, low); pair != utf8.RuneError {
			return pair, 2 * unitSize
		}
		return r, unitSize
	}
	if len(b) > 1 {
		if i := strings.IndexByte(`"\/bfnrt`, b[1]); i >= 0 {
			return rune("\"\\/\b\f\n\r\t"[i]), 2
		}
	}
	return '\\', 1
}

const unitSize = len(`\u0000`)

// codeUnit parses a \u escape at the start of b.
func codeUnit(b []byte) (r rune, ok bool) {
	var unit [2]byte
	if len(b) < unitSize || b[0] != '\\' || b[1] != 'u' {
		return 0, false
	}
	if _, err := hex.Decode(unit[:], b[2:unitSize]); err != nil {
		return 0, false
	}
	return rune(unit[0])<<8 | rune(unit[1]), true
}
