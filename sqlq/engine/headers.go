package engine

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/headers"
	"github.com/settlemq/settle/sqlq"
)

// fieldHeaders are the names of those fields of a message that travel among its headers.
var fieldHeaders = [...]string{
	sqlq.MessageIDHeader, settle.HeaderCorrelationID, settle.HeaderType, settle.HeaderContentType,
	settle.HeaderContentEncoding, settle.HeaderReplyTo,
}

// fieldsOf returns these fields, in the same order: apart from their names, so that a name that is kept does not keep the message.
func fieldsOf(m *settle.Message) [len(fieldHeaders)]*string {
	return [...]*string{&m.ID, &m.CorrelationID, &m.Type, &m.ContentType, &m.ContentEncoding, &m.ReplyTo}
}

// encodeHeaders makes the JSON object that the Headers column takes, with the fields of m that have no column; nil if there is nothing to keep.
func encodeHeaders(m *settle.Message) (any, error) {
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

// unpack puts the fields of m that lie among its headers, which are its own, in their places.
func unpack(m *settle.Message) {
	for i, value := range fieldsOf(m) {
		if text := taken(m.Headers, fieldHeaders[i]); text != "" {
			*value = text
		}
	}
	if len(m.Headers) == 0 {
		m.Headers = nil
	}
}

// taken takes a text out of headers; empty if it is not there.
func taken(h settle.Headers, name string) string {
	text, ok := h[name].(string)
	if ok {
		delete(h, name)
	}
	return text
}

// storedHeaders reads the Headers column of a queue. If that fails, the headers say so in
// [sqlq.HeaderUnreadable].
func storedHeaders(text []byte) (settle.Headers, error) {
	h, err := decodeHeaders(text)
	if err != nil {
		h = settle.Headers{sqlq.HeaderUnreadable: string(text)}
	}
	return h, err
}

// decodeHeaders reads a JSON object: whole numbers become int64, others float64.
func decodeHeaders(text []byte) (settle.Headers, error) {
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

// number turns the numbers in v into Go's.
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
