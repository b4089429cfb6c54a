package schema

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
	"unicode/utf16"
	"unicode/utf8"
)

// This file checks that a message fits its columns unchanged, before anything is written. A
// database error would abort the caller's transaction, and the caller's session may silently
// truncate long values.

// maxMessageSize is a little less than SQLite and PostgreSQL accept in one row. PostgreSQL closes the
// connection on a larger statement, which looks like an outage.
const maxMessageSize = 950 << 20

// CheckSize returns an error if a message is too large for a table. headers is the result of [EncodeHeaders].
func CheckSize(body []byte, headers any) error {
	text, _ := headers.(string)
	if size := len(body) + len(text); size > maxMessageSize {
		return fmt.Errorf("the body and headers have %d bytes, but the limit is %d MiB; store the data elsewhere, and publish a reference",
			size, maxMessageSize>>20)
	}
	return nil
}

// Misfit returns an error if the role's column would reject or alter value, which is a string, an
// int64 or a []byte. A nil result does not guarantee that the database accepts the value.
func (l *Layout) Misfit(r Role, value any) error {
	if value == nil || !l.Has(r) {
		return nil
	}
	c := l.Column(r)
	why := ""
	switch v := value.(type) {
	case []byte:
		if c.Bytes > 0 && len(v) > c.Bytes {
			why = fmt.Sprintf("holds at most %d bytes, but the value has %d", c.Bytes, len(v))
		}
	case int64:
		if least, most := c.bounds(); v < least || v > most {
			why = fmt.Sprintf("has the type %s, which holds %d to %d", FirstOf(c.Exact, c.Type), least, most)
		}
	case string:
		switch r {
		case RolePayload:
		case RoleHeaders:
			if err := badEscape(v); err != nil {
				why = "takes text, but the value " + err.Error()
			}
		default:
			why = InvalidText(v)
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

// InvalidText returns the reason why a string cannot be stored unchanged in every database, or "".
func InvalidText(s string) string {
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
		return fmt.Sprintf("has the type %s, but the value is not a number from %d to %d", FirstOf(c.Exact, c.Type), least, most)
	}
	return ""
}

// bounds returns the range of an integer column, clamped to int64.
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
	if err == nil && hasLongNumber(text) {
		err = hugeNumber(text, digits)
	}
	if err != nil {
		return "takes JSON, but the value " + err.Error()
	}
	return ""
}

// badEscape finds escapes in valid JSON that databases reject: NUL and unpaired surrogates.
func badEscape(text string) error {
	unit := func(s string) rune { // decodes the escape at the start of s, or returns -1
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

// hasLongNumber reports whether text has 300 digits in a row, or a positive exponent of three digits.
// Lookalikes inside strings count too.
func hasLongNumber(text string) bool {
	digits := 0
	for i := range len(text) {
		if text[i] < '0' || text[i] > '9' {
			digits = 0
			continue
		}
		if digits++; digits == 300 {
			return true
		}
		if digits == 3 {
			if before := strings.TrimSuffix(text[:i-2], "+"); strings.HasSuffix(before, "e") || strings.HasSuffix(before, "E") {
				return true
			}
		}
	}
	return false
}

// hugeNumber finds a number with too many digits before the decimal point.
func hugeNumber(text string, digits int) error {
	dec := json.NewDecoder(strings.NewReader(text))
	dec.UseNumber()
	for {
		token, err := dec.Token()
		if err != nil {
			return nil // end of input
		}
		if n, ok := token.(json.Number); ok {
			mantissa, exponent, _ := strings.Cut(strings.ToLower(n.String()), "e")
			whole, _, _ := strings.Cut(strings.TrimPrefix(mantissa, "-"), ".")
			more, err := strconv.Atoi(FirstOf(exponent, "0"))
			if err != nil || len(whole)+more > digits {
				return errHuge
			}
		}
	}
}

// carried returns an error if JSON encoding would alter a header value, as it does with invalid
// UTF-8.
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

// MapKey converts an id of any type to a map key.
func MapKey(id any) any {
	if b, ok := id.([]byte); ok {
		return string(b)
	}
	return id
}

// IDText formats a row id that the driver returned. Bytes become hexadecimal.
func IDText(id any) string {
	switch v := id.(type) {
	case int64:
		return strconv.FormatInt(v, 10)
	case string:
		return v
	case []byte:
		return hex.EncodeToString(v)
	default:
		return fmt.Sprint(v)
	}
}

// ParseID parses an id supplied by a caller. An error means that no row can have the id; the
// database might reject a query for it.
func ParseID(l *Layout, text string) (any, error) {
	id, err := l.Column(RoleID).ParseID(text)
	if err != nil {
		return nil, err
	}
	return id, l.Misfit(RoleID, id)
}

// ParseIDs parses row ids and skips those that the ID column cannot hold.
func (l *Layout) ParseIDs(texts []string) (ids []any) {
	for _, text := range texts {
		if id, err := ParseID(l, text); err == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

func CompareIDs(a, b any) int {
	switch x := a.(type) {
	case int64:
		switch y := b.(type) {
		case int64:
			return cmp.Compare(x, y)
		case uint64: // exceeds int64
			return -1
		}
	case uint64:
		switch y := b.(type) {
		case uint64:
			return cmp.Compare(x, y)
		case int64:
			return 1
		}
	case string:
		if y, ok := b.(string); ok {
			return cmp.Compare(x, y)
		}
	case []byte:
		if y, ok := b.([]byte); ok {
			return cmp.Compare(string(x), string(y))
		}
	}
	return 0
}

// NewID returns a new text id of 32 hexadecimal digits. Ids from one process sort in creation
// order; ids from several processes sort by their clocks.
func NewID() string {
	var at int64
	for {
		last := lastID.Load()
		at = max(time.Now().UnixMicro(), last+1)
		if lastID.CompareAndSwap(last, at) {
			break
		}
	}
	var b [16]byte
	binary.BigEndian.PutUint64(b[:8], uint64(at))
	_, _ = rand.Read(b[8:]) // it never fails
	return hex.EncodeToString(b[:])
}

// lastID is the timestamp of the last id generated by this process, in microseconds. It may run
// slightly ahead of the clock.
var lastID atomic.Int64

// causeBytes is the most bytes of a cause that are stored in its row. A cause never fails a
// settlement: it is truncated to the column's size, then shortened further or omitted if the
// database still rejects it.
const causeBytes = 2000

// CauseText returns the text of err for a Cause column, or nil if err is nil.
func CauseText(err error) any {
	if err == nil {
		return nil
	}
	return TruncateText(err.Error(), 0, 0, utf8.RuneLen)
}

// EmptyValue returns the value that a text column has when there is nothing to store.
func EmptyValue(c Column) any {
	if c.NotNull && (c.Kind == KindText || c.Kind == KindOther) {
		return ""
	}
	return nil
}

// TruncateText truncates text to the given numbers of characters and bytes, where 0 means
// unlimited. It replaces characters that the column cannot encode with a question mark.
func TruncateText(text string, characters, bytes int, width func(rune) int) string {
	var kept strings.Builder
	n := 0
	size := 0
	for _, c := range text { // invalid UTF-8 yields U+FFFD
		if c == 0 {
			c = utf8.RuneError
		}
		w := width(c)
		if w == 0 {
			c = '?'
			w = max(width(c), 1)
		}
		n++
		size += w
		if characters > 0 && n > characters || bytes > 0 && size > bytes || kept.Len()+utf8.RuneLen(c) > causeBytes {
			break
		}
		kept.WriteRune(c)
	}
	return kept.String()
}
