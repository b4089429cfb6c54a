package settleui

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// This file formats numbers, times and sizes for display.

// number puts a comma between thousands.
func number(n int) string {
	s := strconv.Itoa(n)
	for i := len(s) - 3; i > 0 && s[i-1] != '-'; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// unit is a unit of time.
type unit struct {
	size time.Duration
	name string
}

// unitOf returns the largest unit that d reaches, or milliseconds.
func unitOf(d time.Duration) unit {
	for _, u := range []unit{{24 * time.Hour, "d"}, {time.Hour, "h"}, {time.Minute, "min"}, {time.Second, "s"}} {
		if d >= u.size {
			return u
		}
	}
	return unit{time.Millisecond, "ms"}
}

// span formats a duration in one unit.
func span(d time.Duration) string {
	u := unitOf(d)
	switch n := float64(d) / float64(u.size); {
	case n >= 9.95 || u.size > time.Second:
		return fmt.Sprintf("%.0f %s", n, u.name)
	case n >= 1:
		return strings.TrimSuffix(fmt.Sprintf("%.1f", n), ".0") + " " + u.name
	case d <= 0:
		return "0 s"
	}
	return "<1 ms"
}

// total formats the sum of counts.
func total(counts ...int64) string {
	var sum int64
	for _, n := range counts {
		sum += n
	}
	return number(int(sum))
}

// percent formats a part of 1. It rounds neither to 0% nor to 100%.
func percent(part float64) string {
	switch {
	case part > 0 && part < 0.01:
		return "<1%"
	case part < 1:
		part = min(part, 0.99)
	}
	return fmt.Sprintf("%.0f%%", 100*part)
}

// size formats a size in bytes.
func size(bytes int) string {
	switch {
	case bytes < 1000:
		return fmt.Sprintf("%d bytes", bytes)
	case bytes < 1_000_000:
		return fmt.Sprintf("%.1f kB", float64(bytes)/1000)
	default:
		return fmt.Sprintf("%.1f MB", float64(bytes)/1_000_000)
	}
}

// many formats a count with its noun, such as "1 job" or "2 jobs".
func many(n int, word string) string {
	if n != 1 {
		word += "s"
	}
	return number(n) + " " + word
}

// ago formats the time that has passed since a given time.
func ago(t time.Time) string { return span(time.Since(t)) + " ago" }

// relative formats a past or future time, to the second.
func relative(t time.Time) string {
	switch d := time.Until(t).Round(time.Second); {
	case d > 0:
		return "in " + span(d)
	case d < 0:
		return span(-d) + " ago"
	}
	return "now"
}

// stamp formats a time in UTC, so that all replicas agree.
func stamp(t time.Time) string { return t.UTC().Format(time.DateTime + " MST") }

// cut shortens text to one line of a limited number of characters.
func cut(text string, most int) string {
	if len(text) > 8*most { // enough bytes, however wide the characters are
		text = text[:8*most]
	}
	text = strings.Join(strings.Fields(strings.ToValidUTF8(text, "�")), " ")
	if r := []rune(text); len(r) > most {
		text = string(r[:most-1]) + "…"
	}
	return escapeBidi(text)
}

// bidiControl matches the invisible characters that override, embed or isolate a writing direction.
var bidiControl = regexp.MustCompile(`[\x{202a}-\x{202e}\x{2066}-\x{2069}]`)

// escapeBidi makes them visible, so that they cannot reorder the text that follows.
func escapeBidi(text string) string {
	return bidiControl.ReplaceAllStringFunc(text, func(c string) string { return strings.Trim(strconv.QuoteToASCII(c), `"`) })
}
