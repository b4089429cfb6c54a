package mysql

import (
	"bytes"
	"database/sql/driver"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

// This file inlines arguments into SQL text. Unlike prepared statements, several such statements can
// share one round trip, and a list can have any length. The literals mean the same in every sql_mode
// and character set.

// template is SQL text split at its placeholders and at the semicolons between statements.
type template struct {
	pieces []string // per statement, one more than it has arguments
	ends   []int    // per statement, the index after its last piece
}

var templates sync.Map // by text; the library has a bounded number of texts

func templateOf(text string) *template {
	if t, ok := templates.Load(text); ok {
		return t.(*template)
	}
	t := parseTemplate(text)
	templates.Store(text, t)
	return t
}

// parseTemplate splits a text. It does not split inside quotes or comments.
func parseTemplate(text string) *template {
	t := &template{}
	from := 0
	cut := func(at int) {
		t.pieces = append(t.pieces, text[from:at])
		from = at + 1
	}
	for i := 0; i < len(text); {
		switch c := text[i]; {
		case c == '\'' || c == '"' || c == '`':
			i += quotedLen(text[i:], c)
		case strings.HasPrefix(text[i:], "/*"):
			i += lenThrough(text[i:], "*/")
		case strings.HasPrefix(text[i:], "-- "), c == '#':
			i += lenThrough(text[i:], "\n")
		case c == '?':
			cut(i)
			i++
		case c == ';':
			cut(i)
			t.ends = append(t.ends, len(t.pieces))
			i++
		default:
			i++
		}
	}
	cut(len(text))
	t.ends = append(t.ends, len(t.pieces))
	return t
}

// quotedLen returns the length of the quoted string at the start of text. A doubled quote is read as
// two adjacent strings, which has the same effect.
func quotedLen(text string, quote byte) int {
	for i := 1; i < len(text); i++ {
		switch {
		case text[i] == '\\' && quote != '`':
			i++
		case text[i] == quote:
			return i + 1
		}
	}
	return len(text)
}

func lenThrough(text, end string) int {
	i := strings.Index(text, end)
	if i < 0 {
		return len(text)
	}
	return i + len(end)
}

// inline returns the statements of a text, with its placeholders replaced by args.
func inline(text string, args []any) ([]string, error) {
	t := templateOf(text)
	if want := len(t.pieces) - len(t.ends); want != len(args) {
		return nil, fmt.Errorf("mysql: the statement takes %d arguments, got %d", want, len(args))
	}
	all := make([]string, 0, len(t.ends))
	at := 0
	n := 0
	var err error
	for _, end := range t.ends {
		out := make([]byte, 0, len(text)+32*len(args))
		for ; at < end; at++ {
			out = append(out, t.pieces[at]...)
			if at < end-1 {
				if out, err = appendLiteral(out, args[n]); err != nil {
					return nil, err
				}
				n++
			}
		}
		if len(bytes.TrimSpace(out)) > 0 {
			all = append(all, string(bytes.TrimSpace(out)))
		}
	}
	return all, nil
}

// list is an argument that expands to a parenthesized list, as after IN.
type list []any

// fragment is an argument that expands to SQL whose length depends on its values.
type fragment interface {
	appendTo(out []byte) ([]byte, error)
}

// maxHexBytes is the length of the longest value that is written in hexadecimal. Longer values use
// base64, which is a third shorter.
const maxHexBytes = 1 << 10

// appendLiteral appends a value as an SQL literal.
func appendLiteral(out []byte, v any) ([]byte, error) {
	switch v := v.(type) {
	case nil:
		return append(out, "NULL"...), nil
	case int64:
		return strconv.AppendInt(out, v, 10), nil
	case int:
		return strconv.AppendInt(out, int64(v), 10), nil
	case string:
		return appendText(out, v), nil
	case []byte:
		return appendBytes(out, v), nil
	case list:
		return appendList(out, v)
	case fragment:
		return v.appendTo(out)
	case bool:
		if v {
			return append(out, '1'), nil
		}
		return append(out, '0'), nil
	case float64:
		return strconv.AppendFloat(out, v, 'g', -1, 64), nil
	case uint64:
		return strconv.AppendUint(out, v, 10), nil
	case time.Time:
		return v.UTC().AppendFormat(out, "'2006-01-02 15:04:05.999999'"), nil
	}
	plain, err := driver.DefaultParameterConverter.ConvertValue(v)
	if err != nil {
		return out, fmt.Errorf("mysql: argument of type %T: %w", v, err)
	}
	return appendLiteral(out, plain)
}

func appendList(out []byte, values list) ([]byte, error) {
	if len(values) == 0 {
		return append(out, "(NULL)"...), nil
	}
	var err error
	for i, v := range values {
		out = append(out, "(,"[min(i, 1)])
		if out, err = appendLiteral(out, v); err != nil {
			return out, err
		}
	}
	return append(out, ')'), nil
}

// needsNoEscape reports whether a text can be quoted as it is, in any sql_mode.
func needsNoEscape(s string) bool {
	for i := range len(s) {
		if c := s[i]; c < ' ' || c > '~' || c == '\'' || c == '\\' {
			return false
		}
	}
	return true
}

func appendText(out []byte, s string) []byte {
	switch {
	case needsNoEscape(s):
		out = append(out, '\'')
		out = append(out, s...)
		return append(out, '\'')
	case len(s) <= maxHexBytes || !utf8.ValidString(s): // the server rejects invalid UTF-8 in hexadecimal
		out = append(out, "_utf8mb4 X'"...)
		out = hex.AppendEncode(out, []byte(s))
		return append(out, '\'')
	default:
		out = append(out, "CONVERT(FROM_BASE64('"...)
		out = base64.StdEncoding.AppendEncode(out, []byte(s))
		return append(out, "') USING utf8mb4)"...)
	}
}

func appendBytes(out, b []byte) []byte {
	if len(b) <= maxHexBytes {
		out = append(out, "X'"...)
		out = hex.AppendEncode(out, b)
		return append(out, '\'')
	}
	out = append(out, "FROM_BASE64('"...)
	out = base64.StdEncoding.AppendEncode(out, b)
	return append(out, "')"...)
}

// literal returns a string literal.
func literal(s string) string { return string(appendText(nil, s)) }

// List implements engine.Dialect.
func (dialect) List(values []any) any { return list(values) }

// Pack implements engine.Server. It returns a JSON list of lists, which [rowsOf] reads.
func (dialect) Pack(rows [][]any) any {
	var out strings.Builder
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(rows) // numbers and text cannot fail
	return strings.TrimSuffix(out.String(), "\n")
}
