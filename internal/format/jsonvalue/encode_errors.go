package jsonvalue

import (
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"
)

// This file describes why a value cannot be encoded. The description reaches logs, so it uses only Go
// types and fields. The errors of encoding/json quote map keys, and those of MarshalJSON methods quote values.

// describeEncoding returns the error to report if encoding a value has failed with err.
func describeEncoding(value any, err error) error {
	// This failure has no type of its own.
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok && strings.Contains(syntax.Error(), "max depth") {
		return errTooDeep
	}
	reason := "has a value or a map key that JSON cannot represent"
	if method, ok := errors.AsType[*json.MarshalerError](err); ok {
		reason = fmt.Sprintf("is rejected by the encoding method of %v, or that method returns invalid JSON; use errors.As for its error", method.Type)
	} else if unsupported, ok := errors.AsType[*json.UnsupportedTypeError](err); ok {
		reason = fmt.Sprintf("has the unsupported type %v; tag its field `json:\"-\"`, or use another type", unsupported.Type)
	} else if _, ok := errors.AsType[*json.UnsupportedValueError](err); ok {
		reason = "has an unsupported value, such as NaN, an infinity, a cycle, or a map key that is not text or a number"
	}
	return &redactedError{fmt.Sprintf("%T%.*s %s", value, maxPath, failedPath(value), reason), err}
}

// failedPath encodes a value again, and returns the fields that lead to its failure, such as ".Lines[].Price".
func failedPath(value any) string {
	encoder := jsontext.NewEncoder(io.Discard, json.DefaultOptionsV1())
	if jsonv2.MarshalEncode(encoder, value) == nil {
		return ""
	}
	return pathOf(reflect.TypeOf(value), encoder.StackPointer(), false)
}
