package jsonvalue

import (
	"reflect"
	"unsafe"
)

// This file ends the walks over a value that has a cycle. The encoder rejects most cycles, but not one
// that a MarshalJSON or IsZero method leaves out.

const (
	// untracked is the depth up to which a walk records nothing, so that usual values allocate no map.
	untracked = 32
	// maxRecursion keeps a long chain from overflowing the stack. One level of JSON can take several calls.
	maxRecursion = 5 * MaxDepth
)

// visit identifies a pointer, map or slice in one position.
type visit struct {
	position     checker
	typ          reflect.Type
	value, after unsafe.Pointer
	length       int
}

// visits records the references that a walk has followed since it first became deep.
type visits map[visit]bool

// repeats records a reference, and reports whether the walk has already followed it in the same position.
func (seen *visits) repeats(position checker, v, after reflect.Value) bool {
	if *seen == nil && position.depth <= untracked || !isReference(v) {
		return false
	}
	position.depth = 0
	key := visit{position: position, typ: v.Type(), value: v.UnsafePointer()}
	if isReference(after) {
		key.after = after.UnsafePointer()
	}
	if v.Kind() == reflect.Slice {
		key.length = v.Len()
	}
	if (*seen)[key] {
		return true
	}
	if *seen == nil {
		*seen = visits{}
	}
	(*seen)[key] = true
	return false
}

func isReference(v reflect.Value) bool {
	return v.Kind() == reflect.Pointer || v.Kind() == reflect.Map || v.Kind() == reflect.Slice
}
