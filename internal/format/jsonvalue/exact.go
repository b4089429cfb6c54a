package jsonvalue

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// This file checks a value that a person has typed, in which a zero must be intended.

// CheckExact returns an error unless body has exactly the fields of t. It rejects an unknown field, null for
// a type that cannot be nil, and a missing field that is no pointer and has neither omitempty nor omitzero.
func CheckExact(body []byte, t reflect.Type) error {
	decoder := json.NewDecoder(bytes.NewReader(body))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(reflect.New(t).Interface()); err != nil {
		return err
	}
	var tree any
	decoder = json.NewDecoder(bytes.NewReader(body))
	decoder.UseNumber()
	if err := decoder.Decode(&tree); err != nil {
		return err
	}
	return checkComplete(tree, t, "value")
}

// checkComplete looks for a null or a missing field in the part of a value at path, which decodes into t.
func checkComplete(value any, t reflect.Type, path string) error {
	if value == nil {
		if zero, err := json.Marshal(reflect.New(t).Interface()); err != nil || string(zero) != "null" {
			return fmt.Errorf("%s is null, but a %v cannot be; write its value", path, t)
		}
		return nil
	}
	s := shapeOf(site{t, true})
	if s.decodes {
		return nil
	}
	members, _ := value.(map[string]any)
	elements, _ := value.([]any)
	switch t.Kind() {
	case reflect.Pointer:
		return checkComplete(value, t.Elem(), path)
	case reflect.Slice, reflect.Array:
		for i, element := range elements {
			if err := checkComplete(element, t.Elem(), fmt.Sprintf("%s[%d]", path, i)); err != nil {
				return err
			}
		}
	case reflect.Map:
		for name, member := range members {
			if err := checkComplete(member, t.Elem(), fmt.Sprintf("%s[%.100q]", path, name)); err != nil {
				return err
			}
		}
	}
	for _, f := range s.fields {
		if err := f.checkIn(members, path+"."+f.name); err != nil {
			return err
		}
	}
	return nil
}

// checkIn is checkComplete for one field of an object.
func (f field) checkIn(members map[string]any, path string) error {
	if f.omitted != "" || f.embeds {
		return nil
	}
	for name, member := range members {
		if strings.EqualFold(name, f.name) {
			return checkComplete(member, f.Type, path)
		}
	}
	if f.optional || f.Kind() == reflect.Pointer {
		return nil
	}
	return fmt.Errorf("%s is missing; write every field, also a false, zero or empty one", path)
}
