package job

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/format/steplog"
)

// This file keeps arguments, results and cursors from losing data in JSON.

// ErrDataLoss reports that JSON would not restore a part of a job's arguments, a result or a cursor. The
// error's text names that part, and the error is marked with [settle.Permanent].
var ErrDataLoss = jsonvalue.ErrLoss

func encodeArguments[T any](args T) ([]byte, error) {
	encoded, err := jsonvalue.Marshal(args)
	if errors.Is(err, ErrDataLoss) {
		err = fmt.Errorf("%w; for another encoding, use DefineWith", err)
	}
	return encoded, err
}

const lostDataHint = "use exported fields of concrete types, implement json.Marshaler and json.Unmarshaler, or tag an unneeded field `json:\"-\"`"

// checkType rejects a type that JSON cannot encode. If the value is needed, as a cursor is, it also
// rejects a type of which JSON restores nothing. A handler may ignore the result of a step.
func checkType(t reflect.Type, needed bool) error {
	if err := jsonvalue.CheckTags(t); err != nil {
		return settle.Permanent(err)
	}
	if reason := unrestorable(t, needed, nil); reason != "" {
		return settle.Permanent(fmt.Errorf("cannot encode %v as JSON and restore it: %s; %s", t, reason, lostDataHint))
	}
	return nil
}

// unrestorable returns the reason for [checkType], or "". whole is false for a value that may stay
// empty, such as one of several fields. outer lists the types that contain t.
func unrestorable(t reflect.Type, whole bool, outer []reflect.Type) string {
	if jsonvalue.HasDecoder(t) || slices.Contains(outer, t) {
		return ""
	}
	if !whole && jsonvalue.HasEncoder(t) {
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
		if whole && key.Kind() != reflect.String && !key.CanInt() && !key.CanUint() && !key.CanFloat() && !jsonvalue.HasDecoder(t.Key()) {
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

// isProtobuf reports whether t is a generated message, whose unexported fields are only caches.
func isProtobuf(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[interface{ ProtoMessage() }]())
}

// setValue makes value the result or cursor of e. If JSON loses a part of it, e records that, so that the
// step is not repeated. A transaction is rolled back instead.
func setValue[V any](e *steplog.Entry, value V, inTx bool) error {
	encoded, err := jsonvalue.Marshal(value)
	switch {
	case err == nil:
		e.Value = encoded
	case !errors.Is(err, ErrDataLoss):
		return settle.Permanent(fmt.Errorf("cannot encode %T as JSON: %w", value, err))
	case inTx:
		return settle.Permanent(fmt.Errorf("%w. The transaction was rolled back; %s", err, ownStructHint))
	default:
		e.Value = nil
		e.Damaged = encoded
		e.Loss = strings.TrimPrefix(err.Error(), ErrDataLoss.Error()+": ")
	}
	return nil
}

const ownStructHint = "return a struct of your own with the fields that you need, or struct{} if you need none"

// valueOf returns the stored result or cursor of e. With ErrDataLoss, it returns the part that JSON has kept.
func valueOf[V any](e steplog.Entry) (value V, err error) {
	switch {
	case e.Loss == "":
		if value, err = decode[V](e.Value); err != nil {
			err = fmt.Errorf("%w: %w; restore the type, or rename the step to run it again", ErrStepChanged, err)
		}
	case e.More || reflect.TypeFor[V]() != reflect.TypeFor[struct{}]():
		value, _ = decode[V](e.Damaged)
		err = fmt.Errorf("%w: %s. The step has run and is not repeated; %s", ErrDataLoss, e.Loss, ownStructHint)
	}
	return value, settle.Permanent(err)
}
