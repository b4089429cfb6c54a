package job

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/settlemq/settle"
)

// This file finds the results and cursors that would not survive being stored as JSON.

const lostDataHint = "use exported fields of concrete types, implement json.Marshaler and json.Unmarshaler, or tag an unneeded field `json:\"-\"`"

// checkType rejects a type that JSON cannot encode. If the value is needed, as a cursor is, it also
// rejects a type of which JSON restores nothing. A handler may ignore the result of a step.
func checkType(t reflect.Type, needed bool) error {
	if reason := unrestorable(t, needed, nil); reason != "" {
		return settle.Permanent(fmt.Errorf("cannot encode %v as JSON and restore it: %s; %s", t, reason, lostDataHint))
	}
	return nil
}

// unrestorable returns the reason for [checkType], or "". whole is false for a value that may stay
// empty, such as one of several fields. outer lists the types that contain t.
func unrestorable(t reflect.Type, whole bool, outer []reflect.Type) string {
	if decodesItself(t) || slices.Contains(outer, t) {
		return ""
	}
	if !whole && t.Implements(reflect.TypeFor[json.Marshaler]()) {
		return ""
	}
	outer = append(outer, t)
	switch t.Kind() {
	case reflect.Func, reflect.Chan, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer:
		return fmt.Sprintf("JSON does not support %v", t)
	case reflect.Interface:
		if whole && t.NumMethod() > 0 {
			return fmt.Sprintf("%v is an interface", t)
		}
	case reflect.Map:
		key := reflect.Zero(t.Key())
		if whole && key.Kind() != reflect.String && !key.CanInt() && !key.CanUint() && !decodesItself(t.Key()) {
			return fmt.Sprintf("JSON does not support %v as a map key", t.Key())
		}
		fallthrough
	case reflect.Pointer, reflect.Slice, reflect.Array:
		if whole {
			return unrestorable(t.Elem(), true, outer)
		}
	case reflect.Struct:
		if whole && t.Size() > 0 && !isProtobuf(t) && !slices.ContainsFunc(reflect.VisibleFields(t), isEncoded) {
			return fmt.Sprintf("%v has no exported field that JSON stores", t)
		}
		for f := range t.Fields() {
			if !isEncoded(f) || strings.Contains(f.Tag.Get("json"), ",omitzero") {
				continue
			}
			if reason := unrestorable(f.Type, whole && t.NumField() == 1 && f.Type.Kind() != reflect.Interface, outer); reason != "" {
				return reason
			}
		}
	}
	return ""
}

func isEncoded(f reflect.StructField) bool { return f.IsExported() && f.Tag.Get("json") != "-" }

func decodesItself(t reflect.Type) bool {
	p := reflect.PointerTo(t)
	return p.Implements(reflect.TypeFor[json.Unmarshaler]()) || p.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// isProtobuf reports whether t is a generated message, whose unexported fields are only caches.
func isProtobuf(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[interface{ ProtoMessage() }]())
}

// encodeValue returns the JSON of a result or cursor, and names a part that JSON loses, if any.
func encodeValue[V any](value V) (encoded []byte, lost string, err error) {
	encoded, err = json.Marshal(value)
	if err != nil {
		return nil, "", settle.Permanent(fmt.Errorf("cannot encode %T as JSON: %w", value, err))
	}
	restored, err := decode[V](encoded)
	if err != nil {
		// Methods with a pointer receiver, such as those of big.Int, apply only through a pointer. If
		// that does not decode either, it is still stored, so that a corrected type finds the step.
		encoded, err = json.Marshal(&value)
		return encoded, "", err
	}
	if path, found := lostPart(reflect.ValueOf(value), reflect.ValueOf(restored)); found {
		lost = fmt.Sprintf("%T%s", value, path)
	}
	return encoded, lost, nil
}

// warnOfLoss logs a lost part once per router. It is no error, because the handler may not need it.
func (c *stepCall) warnOfLoss(part string) {
	x := c.stepper.execution
	if _, warned := x.router.warnedOfLoss.LoadOrStore(part, nil); !warned {
		x.delivery.Logger().Warn("step result or cursor loses data in JSON", "step", c.name, "lost", part, "hint", lostDataHint)
	}
}

// lostPart returns the path of a part of before that its decoded copy, after, lacks.
func lostPart(before, after reflect.Value) (path string, lost bool) {
	switch {
	case !before.IsValid() || before.IsZero():
		return "", false
	case !after.IsValid():
		return "", true
	case before.Type() != after.Type(): // in an interface, a struct becomes a map and a number a float64
		if checkType(before.Type(), true) != nil {
			return "", true
		}
		integer := before.CanInt() || before.CanUint()
		return "", integer && after.CanFloat() && !after.Convert(before.Type()).Equal(before)
	case isProtobuf(before.Type()):
		return "", false
	}
	custom := decodesItself(before.Type())
	if before.Kind() == reflect.Struct {
		return lostField(before, after, custom)
	}
	if custom {
		return "", false
	}
	switch before.Kind() {
	case reflect.Pointer, reflect.Interface:
		return lostPart(before.Elem(), after.Elem())
	case reflect.Slice, reflect.Array, reflect.Map:
		return lostElement(before, after)
	}
	return "", !before.Equal(after)
}

// lostField is [lostPart] for a struct. A custom encoding is trusted, unless it may be that of an
// embedded field, which omits the other fields.
func lostField(before, after reflect.Value, custom bool) (path string, lost bool) {
	fields := slices.Collect(before.Type().Fields())
	if custom && !slices.ContainsFunc(fields, func(f reflect.StructField) bool { return f.Anonymous && decodesItself(f.Type) }) {
		return "", false
	}
	for i, f := range fields {
		if f.Tag.Get("json") == "-" || before.Field(i).IsZero() {
			continue
		}
		if !f.IsExported() && after.Field(i).IsZero() {
			return "." + f.Name, true
		}
		if path, lost := lostPart(before.Field(i), after.Field(i)); lost {
			return "." + f.Name + path, true
		}
	}
	return "", false
}

// lostElement is [lostPart] for a slice, an array or a map.
func lostElement(before, after reflect.Value) (path string, lost bool) {
	if before.Len() != after.Len() {
		return "", true
	}
	for key, element := range before.Seq2() {
		var restored reflect.Value
		if before.Kind() == reflect.Map {
			restored = after.MapIndex(key)
		} else {
			restored = after.Index(int(key.Int()))
		}
		if !restored.IsValid() { // a key such as a time need not equal its decoded copy
			continue
		}
		if path, lost := lostPart(element, restored); lost {
			return "[]" + path, true
		}
	}
	return "", false
}
