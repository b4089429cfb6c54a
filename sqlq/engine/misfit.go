package engine

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// This file says of what a message brings whether its columns keep it as it is. It is found out before anything
// is written: an error of the database would spoil the transaction of the caller, and a session of the caller's
// may cut off what is too long and say nothing.

// Misfit returns an error if the role's column would reject or alter value, which is a string, an
// int64 or a []byte. A nil result does not guarantee that the database accepts the value.
func (l *Layout) Misfit(r Role, value any) error {
	if value == nil || !l.Has(r) {
		return nil
	}
	c, why := l.Column(r), ""
	switch v := value.(type) {
	case []byte:
		if c.Bytes > 0 && len(v) > c.Bytes {
			why = fmt.Sprintf("holds at most %d bytes, but the value has %d", c.Bytes, len(v))
		}
	case int64:
		if least, most := c.bounds(); v < least || v > most {
			why = fmt.Sprintf("has the type %s, which holds %d to %d", firstOf(c.Exact, c.Type), least, most)
		}
	case string:
		switch r {
		case RolePayload:
		case RoleHeaders:
			if err := badEscape(v); err != nil {
				why = "takes text, but the value " + err.Error()
			}
		default:
			why = noText(v)
		}
		if why == "" {
			why = l.d.Misfit(c, v)
		}
	}
	if why == "" {
		return nil
	}
	return fmt.Errorf("column %q %s", c.Name, why)
}

// noText says why a text is none that all databases, and the programs that look into them, have as it is.
func noText(s string) string {
	switch {
	case strings.IndexByte(s, 0) >= 0:
		return "takes text, but the value " + errNUL.Error()
	case !utf8.ValidString(s):
		return "takes text, but the value is not valid UTF-8"
	}
	return ""
}

// Misfit returns why text is too long for the column or has a character that it cannot encode, or
// "". width is [Dialect.Width] for the column.
func (c Column) Misfit(text string, width func(rune) int) string {
	if c.Length > 0 && len(text) > c.Length {
		if n := utf8.RuneCountInString(text); n > c.Length {
			return fmt.Sprintf("holds at most %d characters, but the value has %d", c.Length, n)
		}
	}
	bytes := 0
	for _, r := range text {
		w := width(r)
		if w == 0 && r >= utf8.RuneSelf {
			return fmt.Sprintf("has the character set %s, which cannot encode %q", c.Charset, r)
		}
		bytes += w
	}
	if c.Bytes > 0 && bytes > c.Bytes {
		return fmt.Sprintf("holds at most %d bytes, but the value has %d", c.Bytes, bytes)
	}
	return ""
}

// MisfitNumber returns why an integer column rejects text, or "".
func (c Column) MisfitNumber(text string) string {
	least, most := c.bounds()
	if n, err := strconv.ParseInt(strings.TrimSpace(text), 10, 64); err != nil || n < least || n > most {
		return fmt.Sprintf("has the type %s, but the value is not a number from %d to %d", firstOf(c.Exact, c.Type), least, most)
	}
	return ""
}

// bounds are the least and the greatest number that a column of whole numbers holds, as far as an int64 does.
func (c Column) bounds() (least, greatest int64) {
	if c.Min == 0 && c.Max == 0 {
		return math.MinInt64, math.MaxInt64
	}
	return c.Min, c.Max
}

var (
	errNUL  = errors.New("contains a NUL byte, which not every database can store")
	errHalf = errors.New("contains an unpaired UTF-16 surrogate")
	errHuge = errors.New("contains a number that is too large")
)

// MisfitJSON returns why a JSON column rejects text, or "". digits is the most digits that a number
// may have before its decimal point.
func MisfitJSON(text string, digits int) string {
	if !json.Valid([]byte(text)) {
		return "takes JSON, but the value is not valid JSON"
	}
	err := badEscape(text)
	if err == nil && longNumber.MatchString(text) {
		err = hugeNumber(text, digits)
	}
	if err != nil {
		return "takes JSON, but the value " + err.Error()
	}
	return ""
}

// badEscape finds in a valid JSON text what databases refuse of it: an escape for a NUL byte, or for half of a surrogate pair.
func badEscape(text string) error {
	unit := func(s string) rune { // of the escape that s begins with; -1: none
		if len(s) < 6 || s[:2] != `\u` {
			return -1
		}
		n, _ := strconv.ParseUint(s[2:6], 16, 16)
		return rune(n)
	}
	for {
		at := strings.IndexByte(text, '\\')
		if at < 0 {
			return nil
		}
		text = text[at:]
		switch u := unit(text); {
		case u < 0:
			text = text[2:]
		case u == 0:
			return errNUL
		case !utf16.IsSurrogate(u):
			text = text[6:]
		case utf16.DecodeRune(u, unit(text[6:])) == utf8.RuneError:
			return errHalf
		default:
			text = text[12:]
		}
	}
}

// longNumber finds numbers that may be too large, and what looks like one in a text.
var longNumber = regexp.MustCompile(`[eE]\+?\d{3}|\d{300}`)

// hugeNumber finds a number with more digits before its point than that.
func hugeNumber(text string, digits int) error {
	dec := json.NewDecoder(strings.NewReader(text))
	dec.UseNumber()
	for {
		token, err := dec.Token()
		if err != nil {
			return nil // it is over
		}
		if n, ok := token.(json.Number); ok {
			mantissa, exponent, _ := strings.Cut(strings.ToLower(n.String()), "e")
			whole, _, _ := strings.Cut(strings.TrimPrefix(mantissa, "-"), ".")
			more, err := strconv.Atoi(firstOf(exponent, "0"))
			if err != nil || len(whole)+more > digits {
				return errHuge
			}
		}
	}
}

// carried returns an error if JSON would carry something else than a header's value has: text that is none.
func carried(v any) error {
	switch t := v.(type) {
	case string:
		if !utf8.ValidString(t) {
			return errors.New("is not valid UTF-8, which JSON requires")
		}
	case []string:
		for _, e := range t {
			if err := carried(e); err != nil {
				return err
			}
		}
	case []any:
		for _, e := range t {
			if err := carried(e); err != nil {
				return err
			}
		}
	case map[string]any:
		for name, e := range t {
			if err := errors.Join(carried(name), carried(e)); err != nil {
				return err
			}
		}
	}
	return nil
}
