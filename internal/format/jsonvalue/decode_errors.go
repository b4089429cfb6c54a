package jsonvalue

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"reflect"
	"strings"
)

// This file describes why a body cannot be decoded. The description is logged and stored with the dead
// letter, so it uses only the Go type and offsets. The errors of encoding/json and of UnmarshalJSON
// methods quote the input.

// describeDecoding returns the error to report if decoding data into the pointer type t has failed with err.
func describeDecoding(data []byte, t reflect.Type, err error) error {
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok && !json.Valid(data) {
		const badEscape = "invalid escape sequence" // only this error quotes more than one character
		reason := err.Error()
		if strings.HasPrefix(reason, badEscape) {
			reason = badEscape
		}
		return &redactedError{fmt.Sprintf("invalid JSON at offset %d: %s", syntax.Offset, reason), err}
	}
	at := locate(data, t, err)
	where := ""
	if path := pathOf(t, at.JSONPointer, true); path != "" {
		where = fmt.Sprintf("field %q: ", strings.TrimPrefix(path, "."))
	}
	return &redactedError{fmt.Sprintf("%sthe JSON %s at offset %d is not a valid %v", where, kindOf(data[at.ByteOffset:]), at.ByteOffset, indirect(at.GoType)), err}
}

// locate returns the position of the value that has failed with err, or else that of the whole body.
//
// The error of an UnmarshalJSON method has no position, so locate decodes the body again with the errors of
// json/v2. That mode also rejects flaws of the Go type that encoding/json tolerates, such as a misspelled
// tag. Its error therefore counts only if it is the same failure.
func locate(data []byte, t reflect.Type, err error) *jsonv2.SemanticError {
	again := jsonv2.Unmarshal(data, reflect.New(t).Interface(), json.DefaultOptionsV1(), json.ReportErrorsWithLegacySemantics(false))
	if at, ok := errors.AsType[*jsonv2.SemanticError](again); ok && at.GoType != nil && at.ByteOffset < int64(len(data)) {
		mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err)
		if ok && mismatch.Type == at.GoType || HasDecoder(indirect(at.GoType)) {
			return at
		}
	}
	return &jsonv2.SemanticError{GoType: t, ByteOffset: int64(len(data) - len(bytes.TrimLeft(data, " \t\r\n")))}
}

// kindOf names the kind of JSON value that text starts with.
func kindOf(text []byte) string {
	dec := jsontext.NewDecoder(bytes.NewReader(text), json.DefaultOptionsV1())
	switch dec.PeekKind() {
	case '{':
		return "object"
	case '[':
		return "array"
	case '"':
		if dec.SkipValue() == nil && bytes.HasPrefix(bytes.TrimSpace(text[dec.InputOffset():]), []byte(":")) {
			return "key"
		}
		return "string"
	case 't', 'f':
		return "boolean"
	case 'n':
		return "null"
	}
	return "number"
}
