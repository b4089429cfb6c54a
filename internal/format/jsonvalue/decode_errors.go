package jsonvalue

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
)

// This file describes why a body cannot be decoded. The description is logged and stored with the dead
// letter, so it uses only the Go type and offsets. The errors of encoding/json and of UnmarshalJSON
// methods quote the input.

// decodeError has a text without any part of the body. It wraps the decoder's error.
type decodeError struct {
	text string
	err  error
}

func (e *decodeError) Error() string { return e.text }

func (e *decodeError) Unwrap() error { return e.err }

// The search for the invalid value is limited, because it decodes each part again at each level. Beyond the
// limits, the error names the enclosing value.
const (
	maxDepth = 16
	maxParts = 10_000 // of one object or array
)

// describeDecoding returns the error to report if decoding data into a value of type t has failed with err.
func describeDecoding(data []byte, t reflect.Type, err error) error {
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok && !json.Valid(data) {
		const badEscape = "invalid escape sequence" // only this error quotes more than one character
		reason := err.Error()
		if strings.HasPrefix(reason, badEscape) {
			reason = badEscape
		}
		return &decodeError{fmt.Sprintf("invalid JSON at offset %d: %s", syntax.Offset, reason), err}
	}
	trimmed := bytes.TrimLeft(data, " \t\r\n")
	at := bodyValue{text: trimmed, offset: int64(len(data) - len(trimmed)), into: t}
	for range maxDepth {
		inner, found := at.invalidPart()
		if !found {
			break
		}
		at = inner
	}
	where := ""
	if at.path != "" {
		where = fmt.Sprintf("field %q: ", strings.TrimPrefix(at.path, "."))
	}
	return &decodeError{fmt.Sprintf("%sthe JSON %s at offset %d is not a valid %v", where, kindOf(at.text[0]), at.offset, indirect(at.into)), err}
}

// bodyValue is a valid JSON value in a body, and the type that it is decoded into.
type bodyValue struct {
	text   []byte
	offset int64
	into   reflect.Type
	path   string // such as ".items[].price"; it omits indexes and the keys of maps
}

// invalidPart returns the first member or element of v that cannot be decoded by itself.
func (v bodyValue) invalidPart() (part bodyValue, found bool) {
	t := indirect(v.into)
	isObject := v.text[0] == '{' && (t.Kind() == reflect.Struct || t.Kind() == reflect.Map)
	isArray := v.text[0] == '[' && (t.Kind() == reflect.Slice || t.Kind() == reflect.Array)
	if !isObject && !isArray || HasDecoder(t) {
		return part, false
	}
	dec := json.NewDecoder(bytes.NewReader(v.text))
	_, err := dec.Token() // the opening bracket
	for n := 0; n < maxParts && err == nil && dec.More(); n++ {
		var key json.Token
		if isObject {
			key, _ = dec.Token() // Decode fails too
		}
		var text json.RawMessage
		if err = dec.Decode(&text); err != nil {
			break
		}
		var alone any = []json.RawMessage{text}
		name, isMember := key.(string)
		if isMember {
			alone = map[string]json.RawMessage{name: text}
		}
		if decodes(alone, t) {
			continue
		}
		part = bodyValue{text: text, offset: v.offset + dec.InputOffset() - int64(len(text)), path: v.path + "[]"}
		if t.Kind() != reflect.Struct {
			part.into = t.Elem()
			return part, !decodes(text, part.into) // otherwise the key is at fault
		}
		name, part.into = fieldOf(t, name)
		part.path = v.path + "." + name
		return part, part.into != nil
	}
	return part, false
}

// decodes reports whether the JSON encoding of v can be decoded into a value of type t.
func decodes(v any, t reflect.Type) bool {
	text, err := json.Marshal(v)
	return err == nil && json.Unmarshal(text, reflect.New(t).Interface()) == nil
}

// fieldOf returns the JSON name and the type of the field of t that key selects, or a nil type.
func fieldOf(t reflect.Type, key string) (name string, field reflect.Type) {
	for _, f := range reflect.VisibleFields(t) {
		own, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if own == "" {
			own = f.Name
		}
		if f.IsExported() && (own == key || field == nil && strings.EqualFold(own, key)) {
			name, field = own, f.Type
		}
	}
	return name, field
}

func indirect(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}

// kindOf names the kind of JSON value that starts with the given byte.
func kindOf(first byte) string {
	switch first {
	case '{':
		return "object"
	case '[':
		return "array"
	case '"':
		return "string"
	case 't', 'f':
		return "boolean"
	case 'n':
		return "null"
	}
	return "number"
}
