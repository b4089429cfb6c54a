package jsonvalue

import (
	"encoding/json/jsontext"
	"reflect"
	"slices"
	"strings"
)

// This file has what the errors of encoding and decoding share.

// redactedError has a text without any part of the value or body. It wraps the error of encoding/json.
type redactedError struct {
	text string
	err  error
}

func (e *redactedError) Error() string { return e.text }

func (e *redactedError) Unwrap() error { return e.err }

// pathOf returns the fields of t that lead to a position in its JSON, such as ".Lines[].Price". It omits
// indexes and the keys of maps. It ends at an interface value or at a type with its own method, whose JSON
// names may be data. For decoding it has the fields' names in JSON, and otherwise those in Go.
func pathOf(t reflect.Type, position jsontext.Pointer, decoding bool) (path string) {
	for name := range position.Tokens() {
		t = indirect(t)
		s := shapeOf(site{t, true})
		i := slices.IndexFunc(s.fields, func(f field) bool { return f.omitted == "" && f.name == name })
		if i < 0 && decoding {
			i = slices.IndexFunc(s.fields, func(f field) bool { return f.omitted == "" && strings.EqualFold(f.name, name) })
		}
		switch kind := t.Kind(); {
		case len(path) > maxPath, decoding && s.decodes, !decoding && s.encodes:
			return path
		case kind == reflect.Map, kind == reflect.Slice, kind == reflect.Array:
			path += "[]"
			t = t.Elem()
		case i < 0:
			return path
		case decoding:
			path += "." + s.fields[i].name
			t = s.fields[i].Type
		default:
			path += "." + s.fields[i].goName
			t = s.fields[i].Type
		}
	}
	return path
}

// indirect returns the type that t points to, through any pointers.
func indirect(t reflect.Type) reflect.Type {
	const maxPointers = 32 // a pointer type can be its own element
	for i := 0; i < maxPointers && t.Kind() == reflect.Pointer; i++ {
		t = t.Elem()
	}
	return t
}
