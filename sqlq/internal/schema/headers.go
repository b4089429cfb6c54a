package schema

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/keylookup"
)

// fieldHeaders names the message fields that are stored in the headers column.
var fieldHeaders = [...]string{
	sqlq.MessageIDHeader, settle.HeaderCorrelationID, settle.HeaderType, settle.HeaderContentType,
	settle.HeaderContentEncoding, settle.HeaderReplyTo,
}

// fieldsOf returns those fields in the same order. They are separate from their names so that a
// retained name does not keep the message alive.
func fieldsOf(m *settle.Message) [len(fieldHeaders)]*string {
	return [...]*string{&m.ID, &m.CorrelationID, &m.Type, &m.ContentType, &m.ContentEncoding, &m.ReplyTo}
}

// EncodeHeaders returns the JSON object for a Headers column, or nil if there is nothing to store.
// The object includes the message's ID, CorrelationID, Type, ContentType, ContentEncoding and
// ReplyTo. EncodeHeaders rejects values that JSON cannot represent and headers that exceed the
// limits of [settle.Message].
func EncodeHeaders(m *settle.Message) (any, error) {
	if err := headers.Check(m.Headers); err != nil {
		return nil, err
	}
	fields := fieldsOf(m)
	n := len(m.Headers)
	for _, value := range fields {
		if *value != "" {
			n++
		}
	}
	if n == 0 {
		return nil, nil
	}
	if text, ok := encodePlainHeaders(m.Headers, fields); ok {
		return text, nil
	}
	plain := make(map[string]any, n)
	for name, v := range m.Headers {
		if t, ok := v.([]byte); ok {
			v = string(t)
			if !utf8.Valid(t) {
				return nil, fmt.Errorf("header %q holds bytes that are not valid UTF-8; encode them, for example in base64", name)
			}
		}
		if err := carried(v); err != nil {
			return nil, fmt.Errorf("header %q %w", name, err)
		}
		if err := carried(name); err != nil {
			return nil, fmt.Errorf("the header name %q %w", name, err)
		}
		plain[name] = v
	}
	for i, value := range fields {
		if *value == "" {
			continue
		}
		if err := carried(*value); err != nil {
			return nil, fmt.Errorf("header %q %w", fieldHeaders[i], err)
		}
		plain[fieldHeaders[i]] = *value
	}
	var out bytes.Buffer
	enc := json.NewEncoder(&out)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(plain); err != nil {
		return nil, fmt.Errorf("encoding headers as JSON: %w", err)
	}
	return strings.TrimSuffix(out.String(), "\n"), nil
}

// encodePlainHeaders is the fast path of [EncodeHeaders], for strings that need no escaping. It returns false
// for anything else.
func encodePlainHeaders(h settle.Headers, fields [len(fieldHeaders)]*string) (string, bool) {
	type header struct{ name, value string }
	all := make([]header, 0, 8)
	for name, value := range h {
		text, ok := value.(string)
		if !ok || !keylookup.NeedsNoEscape(name) || slices.Contains(fieldHeaders[:], name) {
			return "", false
		}
		all = append(all, header{name, text})
	}
	for i, value := range fields {
		if *value != "" {
			all = append(all, header{fieldHeaders[i], *value})
		}
	}
	slices.SortFunc(all, func(a, b header) int { return strings.Compare(a.name, b.name) }) // like encoding/json
	out := make([]byte, 0, 256)
	for _, one := range all {
		if !keylookup.NeedsNoEscape(one.value) {
			return "", false
		}
		out = append(append(append(out, `,"`...), one.name...), `":"`...)
		out = append(append(out, one.value...), '"')
	}
	out[0] = '{'
	return string(append(out, '}')), true
}

// Unpack moves the fields that [EncodeHeaders] stored as headers back into m. It modifies
// m.Headers.
func Unpack(m *settle.Message) {
	for i, value := range fieldsOf(m) {
		if text := TakeHeader(m.Headers, fieldHeaders[i]); text != "" {
			*value = text
		}
	}
	delete(m.Headers, OriginHeader)
	delete(m.Headers, HoldHeader)
	delete(m.Headers, UniqueHeader)
	if len(m.Headers) == 0 {
		m.Headers = nil
	}
}

// TakeHeader removes a string header and returns its value, or "" if it is absent.
func TakeHeader(h settle.Headers, name string) string {
	text, ok := h[name].(string)
	if ok {
		delete(h, name)
	}
	return text
}

// StoredHeaders reads the Headers column of a queue. If that fails, the headers say so in
// [sqlq.HeaderUnreadable].
func StoredHeaders(text []byte) (settle.Headers, error) {
	h, err := DecodeHeaders(text)
	if err != nil {
		h = settle.Headers{sqlq.HeaderUnreadable: string(text)}
	}
	return h, err
}

// DecodeHeaders parses a Headers column. Integers become int64, and other numbers float64.
func DecodeHeaders(text []byte) (settle.Headers, error) {
	if h := decodePlainHeaders(string(text)); h != nil {
		return h, nil
	}
	return decodeJSONHeaders(text)
}

// decodePlainHeaders is the fast path of [DecodeHeaders], for an object of strings without escapes.
// It accepts the spaces that PostgreSQL and MySQL print, and returns nil for anything else.
func decodePlainHeaders(text string) settle.Headers {
	var h settle.Headers
	for separator := "{"; text != "}"; separator = "," {
		name, rest, ok := cutPlainString(text, separator)
		if !ok {
			return nil
		}
		value, rest, ok := cutPlainString(rest, ":")
		if !ok {
			return nil
		}
		if h == nil {
			h = make(settle.Headers)
		}
		h[name] = value
		text = rest
	}
	return h
}

// cutPlainString cuts a separator, an optional space and a JSON string without escapes from text.
func cutPlainString(text, separator string) (value, rest string, ok bool) {
	if text, ok = strings.CutPrefix(text, separator); ok {
		text, ok = strings.CutPrefix(strings.TrimPrefix(text, " "), `"`)
	}
	value, rest, closed := strings.Cut(text, `"`)
	return value, rest, ok && closed && keylookup.NeedsNoEscape(value)
}

func decodeJSONHeaders(text []byte) (settle.Headers, error) {
	if string(text) == "[]" { // how PHP and Lua write an empty map
		return nil, nil
	}
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.UseNumber()
	var h settle.Headers
	if err := dec.Decode(&h); err != nil {
		return nil, err
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("unexpected data after the JSON object")
	}
	for name, v := range h {
		h[name] = number(v)
	}
	if len(h) == 0 {
		return nil, nil
	}
	return h, nil
}

// number converts the JSON numbers in v to Go numbers.
func number(v any) any {
	switch t := v.(type) {
	case json.Number:
		if i, err := t.Int64(); err == nil {
			return i
		}
		if f, err := t.Float64(); err == nil && !math.IsInf(f, 0) {
			return f
		}
		return t.String()
	case map[string]any:
		for k, e := range t {
			t[k] = number(e)
		}
	case []any:
		for i, e := range t {
			t[i] = number(e)
		}
	}
	return v
}
