package settleui

import (
	"encoding/hex"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle/internal/ops/display"
)

const (
	maxShown = display.Limit // bytes of a body that are shown
	maxHex   = 4 << 10       // bytes of a binary body that are shown
)

// body is a message body prepared for display. Its content is never interpreted as markup.
type body struct {
	Kind string // JSON, text, bytes
	Text string
	Size string
	Cut  bool // the body is longer than Text shows
}

func readBody(b []byte) body {
	shown := body{Size: size(len(b)), Cut: len(b) > maxShown}
	switch indented, isJSON := display.Indent(b); {
	case isJSON:
		shown.Kind = "JSON"
		shown.Text = string(indented)
	case isText(b[:min(len(b), maxShown)]):
		shown.Kind = "text"
		shown.Text = strings.ToValidUTF8(string(b[:min(len(b), maxShown)]), "")
	default:
		shown.Kind = "bytes"
		shown.Text = hex.Dump(b[:min(len(b), maxHex)])
		shown.Cut = len(b) > maxHex
	}
	shown.Text = escapeBidi(shown.Text)
	return shown
}

// isText reports whether b is text. It ignores a character that was truncated at the end of b.
func isText(b []byte) bool {
	for len(b) > 0 {
		r, n := utf8.DecodeRune(b)
		if r == utf8.RuneError && n == 1 {
			return !utf8.FullRune(b)
		}
		if unicode.IsControl(r) && !unicode.IsSpace(r) {
			return false
		}
		b = b[n:]
	}
	return true
}
