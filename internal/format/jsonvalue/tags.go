package jsonvalue

import (
	"fmt"
	"reflect"
	"strings"
	"sync"
	"unicode"
)

// This file rejects the types whose tags break every value.

var tagErrors sync.Map // from reflect.Type to error, which may be nil

// CheckTags returns [ErrLoss] if t contains a field whose tag encoding/json rejects, or reads as the name
// of another field. The error names that field.
func CheckTags(t reflect.Type) error {
	cached, ok := tagErrors.Load(t)
	if !ok {
		cached = checkTags(t, map[reflect.Type]bool{})
		tagErrors.Store(t, cached)
	}
	err, _ := cached.(error)
	return err
}

func checkTags(t reflect.Type, seen map[reflect.Type]bool) error {
	s := shapeOf(site{t, true})
	if seen[t] || s.encodes || s.decodes { // its methods may not use the tags
		return nil
	}
	seen[t] = true
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		return checkTags(t.Elem(), seen)
	}
	for i, f := range s.fields {
		if f.omitted == unexported {
			continue
		}
		if f.formats {
			return fmt.Errorf("%w: %v.%s has the tag option format, which encoding/json does not support; remove the option, "+
				"or give the field a type with its own JSON methods", ErrLoss, t, f.goName)
		}
		for j, rival := range s.fields {
			if f.misread && i != j && f.name == rival.name && rival.omitted != unexported {
				return fmt.Errorf("%w: %v.%s has a quote or a backslash in its tag, so it has the JSON name of %s; rename it in the tag",
					ErrLoss, t, f.goName, rival.goName)
			}
		}
		if f.omitted == "" {
			if err := checkTags(f.Type, seen); err != nil {
				return err
			}
		}
	}
	return nil
}

func isFormat(option string) bool { return strings.HasPrefix(option, "format:") }

// nameInTag returns the name that encoding/json takes from the first part of a tag, or "". If that part has
// a quote or a backslash, only its leading identifier counts.
func nameInTag(written string) string {
	if !strings.ContainsAny(written, "\\'\"`") {
		return written
	}
	for i, r := range written {
		if r != '_' && !unicode.IsLetter(r) && (i == 0 || !unicode.IsNumber(r)) {
			return written[:i]
		}
	}
	return written
}
