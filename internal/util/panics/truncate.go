package panics

import (
	"fmt"
	"log/slog"
	"unicode/utf8"
)

// MaxLogValue is the most bytes of one attribute value that settle logs. It equals the length of a
// cause in a queue table. Stack traces are exempt, because the runtime bounds them.
const MaxLogValue = 2000

// Truncate returns text, shortened to MaxLogValue bytes and marked if it is longer.
func Truncate(text string) string {
	if len(text) <= MaxLogValue {
		return text
	}
	end := MaxLogValue
	for end > MaxLogValue-utf8.UTFMax && !utf8.RuneStart(text[end]) {
		end--
	}
	return fmt.Sprintf("%s... (%d more bytes)", text[:end], len(text)-end)
}

// truncated returns r with each long string or error shortened. Other values keep their type.
func truncated(r slog.Record) slog.Record {
	short := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	r.Attrs(func(a slog.Attr) bool {
		short.AddAttrs(truncatedAttr(a))
		return true
	})
	return short
}

func truncatedAttr(a slog.Attr) slog.Attr {
	if text := textOf(a.Value); len(text) > MaxLogValue && a.Key != "stack" {
		a.Value = slog.StringValue(Truncate(text))
	}
	return a
}

func textOf(v slog.Value) string {
	switch v.Kind() {
	case slog.KindString:
		return v.String()
	case slog.KindAny:
		if err, ok := v.Any().(error); ok {
			return fmt.Sprint(err) // also safe for a nil pointer
		}
	}
	return ""
}
