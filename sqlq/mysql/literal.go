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
// and character set. Text and bytes can also stay parameters; see sender.go.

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

// valueForm is how a statement carries text and bytes. Numbers and times are always inlined.
type valueForm uint8

const (
	inlined    valueForm = iota
	bound                // as parameters
	boundASCII           // as parameters that any character set preserves
)

// statement is one statement that is ready to be sent.
type statement struct {
	text      string
	params    []any // all are strings
	needsUTF8 bool  // a parameter is not ASCII
}

func textsOf(all []statement) []string {
	texts := make([]string, len(all))
	for i, one := range all {
		texts[i] = one.text
	}
	return texts
}

// inline returns the statements of a text, with its placeholders replaced by args.
func inline(text string, args []any) ([]string, error) {
	all, err := expand(text, args, inlined)
	return textsOf(all), err
}

// expand returns the statements of a text, with args in the given form.
func expand(text string, args []any, form valueForm) ([]statement, error) {
	t := templateOf(text)
	if want := len(t.pieces) - len(t.ends); want != len(args) {
		return nil, fmt.Errorf("mysql: the statement takes %d arguments, got %d", want, len(args))
	}
	all := make([]statement, 0, len(t.ends))
	b := &builder{form: form, out: make([]byte, 0, len(text)+32*len(args))}
	at := 0
	for _, end := range t.ends {
		pieces := t.pieces[at:end]
		if err := b.interleave(pieces, args); err != nil {
			return nil, err
		}
		if b.text = string(bytes.TrimSpace(b.out)); b.text != "" {
			all = append(all, b.statement)
		}
		*b = builder{form: form, out: b.out[:0]}
		args = args[len(pieces)-1:]
		at = end
	}
	return all, nil
}

// builder builds one statement.
type builder struct {
	statement
	form valueForm
	out  []byte
}

func (b *builder) write(sql string) { b.out = append(b.out, sql...) }

// interleave writes pieces, with one of args between each two.
func (b *builder) interleave(pieces []string, args []any) error {
	b.write(pieces[0])
	for i, piece := range pieces[1:] {
		if err := b.value(args[i]); err != nil {
			return err
		}
		b.write(piece)
	}
	return nil
}

// list is an argument that expands to a parenthesized list, as after IN.
type list []any

// fragment is an argument that expands to SQL whose length depends on its values.
type fragment interface {
	writeTo(b *builder) error
}

// maxHexBytes is the length of the longest value that is written in hexadecimal. Longer values use
// base64, which is a third shorter.
const maxHexBytes = 1 << 10

// value writes a literal or a placeholder.
func (b *builder) value(v any) error {
	switch v := v.(type) {
	case nil:
		b.write("NULL")
	case int64:
		b.out = strconv.AppendInt(b.out, v, 10)
	case int:
		b.out = strconv.AppendInt(b.out, int64(v), 10)
	case string:
		b.textValue(v)
	case []byte:
		if b.form == inlined {
			b.out = appendBytes(b.out, v)
		} else { // the driver sends bytes as text, which the server may convert
			b.param("FROM_BASE64(?)", base64.StdEncoding.EncodeToString(v))
		}
	case fragment:
		return v.writeTo(b)
	case bool:
		if v {
			return b.value(1)
		}
		return b.value(0)
	case float64:
		b.out = strconv.AppendFloat(b.out, v, 'g', -1, 64)
	case uint64:
		b.out = strconv.AppendUint(b.out, v, 10)
	case time.Time:
		b.out = v.UTC().AppendFormat(b.out, "'2006-01-02 15:04:05.999999'")
	default:
		plain, err := driver.DefaultParameterConverter.ConvertValue(v)
		if err != nil {
			return fmt.Errorf("mysql: argument of type %T: %w", v, err)
		}
		return b.value(plain)
	}
	return nil
}

// textValue prefers a bare parameter, because only that yields to the collation of a column, as a literal does.
func (b *builder) textValue(s string) {
	switch {
	case b.form == inlined:
		b.out = appendText(b.out, s)
	case !strings.ContainsFunc(s, func(r rune) bool { return r >= utf8.RuneSelf }):
		b.param("?", s)
	case b.form == boundASCII:
		b.param("CONVERT(FROM_BASE64(?) USING utf8mb4)", base64.StdEncoding.EncodeToString([]byte(s)))
	default:
		b.needsUTF8 = true
		b.param("?", s)
	}
}

func (b *builder) param(sql, value string) {
	b.write(sql)
	b.params = append(b.params, value)
}

func (l list) writeTo(b *builder) error {
	if len(l) == 0 {
		l = list{nil}
	}
	for i, v := range l {
		b.out = append(b.out, "(,"[min(i, 1)])
		if err := b.value(v); err != nil {
			return err
		}
	}
	b.write(")")
	return nil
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

// List implements schema.Dialect.
func (dialect) List(values []any) any { return list(values) }

// Pack implements schema.Server. It returns a JSON list of lists, which [rowsOf] reads.
func (dialect) Pack(rows [][]any) any {
	var out strings.Builder
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	_ = enc.Encode(rows) // numbers and text cannot fail
	return strings.TrimSuffix(out.String(), "\n")
}
