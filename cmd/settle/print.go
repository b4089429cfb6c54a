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

	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/ops/reason"
)

// This file formats output. Message content is untrusted, so characters that move the cursor or change
// the writing direction never reach the terminal.

// narrow and wide are the maximum column widths, in characters. The … that marks a cut also works in
// -cause.
const (
	narrow = 40
	wide   = 80
)

// causeWidth is the maximum width of an error. Wrapping puts its reason last, so it needs more than other
// columns.
const causeWidth = 3 * wide

// previewBytes is how much of a body a list reads: enough for a wide column.
const previewBytes = utf8.UTFMax * wide

// print writes a table without borders, so that grep and awk work on it. Empty columns are omitted.
func (s *shell) print(header table.Row, rows []table.Row) {
	w := s.newTable()
	w.SuppressEmptyColumns()
	w.AppendHeader(header)
	w.AppendRows(rows)
	w.Render()
}

func (s *shell) newTable() table.Writer {
	w := table.NewWriter()
	w.SetOutputMirror(s.out)
	w.SuppressTrailingSpaces()
	style := table.StyleDefault
	style.Options = table.OptionsNoBordersAndSeparators
	style.Box.PaddingLeft = ""
	style.Box.PaddingRight = "  "
	w.SetStyle(style)
	return w
}

// growingTable is a table whose first rows may be printed before the others are known.
type growingTable struct {
	shell   *shell
	header  table.Row
	rows    []table.Row          // not yet printed
	columns []table.ColumnConfig // the widths so far; nil before the first flush
}

// flush prints the new rows. It keeps the empty columns, because later rows may need them.
func (t *growingTable) flush() {
	if len(t.rows) == 0 {
		return
	}
	w := t.shell.newTable()
	if t.columns == nil {
		w.AppendHeader(t.header)
		t.columns = make([]table.ColumnConfig, len(t.header))
	}
	for _, row := range append(t.rows, t.header) {
		for i, cell := range row {
			t.columns[i] = table.ColumnConfig{Number: i + 1, WidthMin: max(t.columns[i].WidthMin, text.StringWidth(fmt.Sprint(cell)))}
		}
	}
	w.SetColumnConfigs(t.columns)
	w.AppendRows(t.rows)
	w.Render()
	t.rows = nil
}

// end prints the remaining rows.
func (t *growingTable) end() {
	if t.columns != nil {
		t.flush()
	} else if len(t.rows) > 0 {
		t.shell.print(t.header, t.rows)
	}
}

// printJSON writes a value as one line of JSON.
func (s *shell) printJSON(value any) error {
	e := json.NewEncoder(s.out)
	e.SetEscapeHTML(false)
	return e.Encode(value)
}

// note writes a message for the user to standard error.
func (s *shell) note(format string, args ...any) {
	fmt.Fprintln(s.errs, printable(truncate(hideUser(fmt.Sprintf(format, args...)))))
}

// truncate cuts a text at display.Limit.
func truncate(t string) string {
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

// line converts text to a single printable line of at most width characters.
func line(t string, width int) string {
	clean := strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, strings.ToValidUTF8(display.Cut(t, display.Limit), "\uFFFD"))
	return text.Snip(strings.Join(strings.Fields(clean), " "), width, reason.Gap)
}

// changedByLine matches the text that line would alter: unprintable characters and runs of spaces.
var changedByLine = regexp.MustCompile(`( *[^\pL\pM\pN\pP\pS ])+ *| {2,}`)

// causePattern formats a cause as one line that -cause accepts. Text that cannot be shown unchanged is
// replaced by …, and so is the middle of a long cause.
func causePattern(cause string) string {
	pattern := changedByLine.ReplaceAllLiteralString(strings.ToValidUTF8(cause, reason.Gap), reason.Gap)
	if text.StringWidth(pattern) > causeWidth {
		pattern = reason.Abridge(pattern, causeWidth-wide-len(reason.Gap), wide)
	}
	return line(pattern, causeWidth)
}

// formatBody returns a body as printable multi-line text. JSON is indented.
func formatBody(body []byte) string {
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

// preview returns the start of a body of size bytes as one line. The slice may hold only that start.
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

// formatTime formats a time as RFC 3339 in UTC, which -since accepts. It returns "" for the zero time.
func formatTime(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// numberOrDash returns *n, or a dash if n is nil.
func numberOrDash(n *int) any {
	if n == nil {
		return "-"
	}
	return *n
}

// nonZero formats n, and is empty for 0.
func nonZero(n int) string { return strings.TrimPrefix(fmt.Sprint(n), "0") }

// count formats n with the singular or plural noun.
func count(n int, singular, plural string) string {
	if n == 1 {
		return "1 " + singular
	}
	return fmt.Sprintf("%d %s", n, plural)
}
