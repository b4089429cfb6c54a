package clientlib

import (
	"reflect"
	"unsafe"
)

// fieldAt follows a path of struct fields from v, through pointers and interfaces. The result is
// invalid if a field is missing.
func fieldAt(v reflect.Value, path ...string) reflect.Value {
	for _, name := range path {
		for v.Kind() == reflect.Interface || v.Kind() == reflect.Pointer {
			v = v.Elem()
		}
		if v.Kind() != reflect.Struct {
			return reflect.Value{}
		}
		v = v.FieldByName(name)
	}
	return v
}

// pointerTo returns a pointer to a field, even an unexported one. It returns nil if the field is
// invalid or not addressable.
func pointerTo(field reflect.Value) any {
	if !field.IsValid() || !field.CanAddr() {
		return nil
	}
	return reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Interface()
}

// valueOf returns a usable copy of a field, even an unexported one. It is invalid where pointerTo
// returns nil.
func valueOf(field reflect.Value) reflect.Value {
	return reflect.Indirect(reflect.ValueOf(pointerTo(field)))
}
