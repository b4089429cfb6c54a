package mysql

import (
	"fmt"
	"math"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks whether columns can store the values of a message or a settlement.

var label = regexp.MustCompile(`'((?:[^']|'')*)'`)

// labels returns the values of an enum type, or nil for another type.
func labels(declared string) []string {
	if !strings.HasPrefix(strings.ToLower(declared), "enum(") {
		return nil
	}
	var all []string
	for _, found := range label.FindAllStringSubmatch(declared, -1) {
		all = append(all, strings.ReplaceAll(found[1], "''", "'"))
	}
	return all
}

var isUUID = regexp.MustCompile(`^[0-9a-fA-F]{4}(-?[0-9a-fA-F]{4}){7}$`)

// maxDigits is the most digits before the point of a JSON number, which is stored as a double.
const maxDigits = 309

// Misfit implements schema.Dialect. Without strict mode, the server would truncate or replace such a
// value.
func (dialect) Misfit(c schema.Column, text string) string {
	switch c.Kind {
	case schema.KindInteger:
		return c.MisfitNumber(text)
	case schema.KindText:
		if !utf8.ValidString(text) {
			return "takes text, but the value is not valid UTF-8"
		}
		return c.Misfit(text, func(r rune) int { return dialect{}.Width(c, r) })
	case schema.KindJSON:
		return schema.MisfitJSON(text, maxDigits)
	case schema.KindUUID:
		if !isUUID.MatchString(text) {
			return "takes a uuid, but the value is not one"
		}
	case schema.KindBytes:
		if c.Bytes > 0 && len(text) > c.Bytes {
			return fmt.Sprintf("holds at most %d bytes, but the value has %d", c.Bytes, len(text))
		}
	}
	if len(c.Labels) > 0 && !slices.ContainsFunc(c.Labels, func(l string) bool { return strings.EqualFold(l, text) }) {
		return fmt.Sprintf("has the type %s, which has no such value", c.Exact)
	}
	return ""
}

// integerBytes is the size of each integer type.
var integerBytes = map[string]int{"tinyint": 1, "smallint": 2, "mediumint": 3, "int": 4, "bigint": 8}

// Narrows implements schema.Dialect. It describes conversions that a strict session rejects or that
// change values.
func (dialect) Narrows(from, to schema.Column) string {
	a, _, _ := strings.Cut(from.Type, " ")
	b, _, _ := strings.Cut(to.Type, " ")
	has := fmt.Sprintf("has the type %s", to.Exact)
	k := from.Kind
	into := to.Kind
	switch {
	case from.Exact == to.Exact && from.Charset == to.Charset:
		return ""
	case to.Bytes > 0 && (from.Bytes == 0 || from.Bytes > to.Bytes) && from.Charset == to.Charset && (k == schema.KindText || k == schema.KindBytes):
		return fmt.Sprintf("holds %d bytes, fewer than the queue's column", to.Bytes)
	case k == schema.KindText && into == schema.KindText:
		if to.Charset != from.Charset && !strings.HasPrefix(to.Charset, utf8mb4) {
			return fmt.Sprintf("has the character set %s, but the queue's column has %s", to.Charset, from.Charset)
		}
		return ""
	case k == schema.KindInteger && into == schema.KindInteger:
		if integerBytes[b] > integerBytes[a] && !isUnsigned(to) || integerBytes[b] >= integerBytes[a] && isUnsigned(from) == isUnsigned(to) {
			return ""
		}
	case k == schema.KindTime && into == schema.KindTime && a == b:
		if to.Digits >= from.Digits {
			return ""
		}
	case k == schema.KindBytes && into == schema.KindBytes, k == schema.KindJSON && into == schema.KindText && strings.HasPrefix(to.Charset, utf8mb4):
		return ""
	case len(from.Labels) > 0 && into == schema.KindText:
		return ""
	case len(from.Labels) > 0 && len(to.Labels) > 0 && !slices.ContainsFunc(from.Labels, func(l string) bool { return !slices.Contains(to.Labels, l) }):
		return ""
	case k == schema.KindOther && into == schema.KindOther && a == b && len(to.Labels) == 0:
		// Only the size differs, and the server rounds.
		return ""
	}
	return has
}

// bounds returns the range of an integer column, limited to int64. It returns zeros for a signed
// bigint and for other types.
func bounds(c schema.Column) (least, greatest int64) {
	name, _, _ := strings.Cut(c.Type, " ")
	bits := map[string]int{"tinyint": 8, "smallint": 16, "mediumint": 24, "int": 32, "bigint": 64}[name]
	switch {
	case bits == 0, bits == 64 && !isUnsigned(c):
		return 0, 0
	case bits == 64:
		return 0, math.MaxInt64
	case isUnsigned(c):
		return 0, 1<<bits - 1
	}
	return -1 << (bits - 1), 1<<(bits-1) - 1
}

// Header returns the text of a header.
func (dialect) Header(_ schema.Column, ref, name string) string {
	return fmt.Sprintf("JSON_UNQUOTE(JSON_EXTRACT(IF(JSON_VALID(%s), %[1]s, NULL), %s))", ref, literal(`$."`+name+`"`))
}
