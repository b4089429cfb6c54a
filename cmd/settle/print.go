package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/settlemq/settle/internal/display"
	"github.com/settlemq/settle/internal/reason"
)

// This file is how things look. What comes out of a message is somebody else's: it gets to a terminal as text alone, without
// what moves the cursor or turns the direction of writing.

// narrow and wide are how many characters a column has at most. The … that stands for the rest also works in -cause.
const (
	narrow = 40
	wide   = 80
)

// previewBytes is how much of a body a list reads: enough for a wide column.
const previewBytes = utf8.UTFMax * wide

// print writes rows under a header, and nothing around them, so that grep and awk work on it. A column that has nothing is left out.
func (s *shell) print(header table.Row, rows []table.Row) {
	w := table.NewWriter()
	w.SetOutputMirror(s.out)
	w.SuppressTrailingSpaces()
	w.SuppressEmptyColumns()
	style := table.StyleDefault
	style.Options = table.OptionsNoBordersAndSeparators
	style.Box.PaddingLeft, style.Box.PaddingRight = "", "  "
	w.SetStyle(style)
	w.AppendHeader(header)
	w.AppendRows(rows)
	w.Render()
}

// printJSON writes one value a line.
func (s *shell) printJSON(value any) error {
	e := json.NewEncoder(s.out)
	e.SetEscapeHTML(false)
	return e.Encode(value)
}

// say tells the person what is no output.
func (s *shell) say(format string, args ...any) {
	fmt.Fprintln(s.errs, printable(bounded(fmt.Sprintf(format, args...))))
}

// bounded cuts a text at the limit of anything printed.
func bounded(t string) string {
	if len(t) <= display.Limit {
		return t
	}
	return display.Cut(t, display.Limit) + " (truncated)"
}

// printable replaces the characters that a terminal would interpret.
func printable(t string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' || unicode.IsGraphic(r) {
			return r
		}
		return '\uFFFD'
	}, t)
}

// line makes one line of text, no longer than so many characters.
func line(t string, most int) string {
	clean := strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, strings.ToValidUTF8(display.Cut(t, display.Limit), "\uFFFD"))
	return text.Snip(strings.Join(strings.Fields(clean), " "), most, reason.Gap)
}

// changed is what line changes in a text: all that is neither printed nor a single space.
var changed = regexp.MustCompile(`( *[^\pL\pM\pN\pP\pS ])+ *| {2,}`)

// pattern makes one line of a cause, which -cause takes: … stands for what cannot be shown as it is.
func pattern(cause string) string {
	return line(changed.ReplaceAllLiteralString(strings.ToValidUTF8(cause, reason.Gap), reason.Gap), wide)
}

// page makes text of a body of several lines; of one that is JSON, with a line a value.
func page(body []byte) string {
	if !isText(body) {
		return fmt.Sprintf("(%d bytes of binary data; -raw prints them)", len(body))
	}
	if indented, ok := display.Indent(body); ok {
		body = indented
	}
	shown := printable(string(display.Cut(body, display.Limit)))
	if len(body) > display.Limit || len(shown) > display.Limit {
		return fmt.Sprintf("%s\n(truncated; -raw prints the whole body)", display.Cut(shown, display.Limit))
	}
	return shown
}

// preview shows how a body of size bytes begins. The slice may hold only its start.
func preview(body []byte, size int) string {
	if size > previewBytes {
		body = display.Cut(body, previewBytes-utf8.UTFMax) // the end may be part of a character
	}
	if !isText(body) {
		return fmt.Sprintf("(%d bytes)", size)
	}
	return line(string(body), wide)
}

func isText(body []byte) bool { return utf8.Valid(body) && bytes.IndexByte(body, 0) < 0 }

// clock writes a time so that it can be found in a log, and given to -since.
func clock(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// number is n, or a dash if it is not known.
func number(n *int) any {
	if n == nil {
		return "-"
	}
	return *n
}

// nonZero formats n, and is empty for 0.
func nonZero(n int) string { return strings.TrimPrefix(fmt.Sprint(n), "0") }

// quoted makes one word of text for a shell.
func quoted(t string) string {
	if t != "" && !strings.ContainsFunc(t, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("-_./:@%+,", r)
	}) {
		return t
	}
	return "'" + strings.ReplaceAll(t, "'", `'\''`) + "'"
}

// count is a number with its word.
func count(n int, one, more string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, more)
}
