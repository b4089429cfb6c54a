package jsonvalue

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
)

// This file encodes the values of applications as JSON, and fails where encoding/json would
// silently lose a part of them. Its errors name that part, and quote no data.

// MaxDepth is the most levels of arrays and objects in a value. encoding/json decodes 10,000, and the
// rest is for documents that contain the value.
const MaxDepth = 9990

// ErrLoss reports that JSON loses a part of a value.
var ErrLoss = errors.New("JSON loses data")

var errTooDeep = fmt.Errorf("the JSON is nested more than %d levels deep; flatten the value", MaxDepth)

// Marshal encodes a value that will be decoded into a T. With [ErrLoss], it also returns the damaged JSON.
func Marshal[T any](value T) ([]byte, error) { return marshal(value, reflect.TypeFor[T]()) }

// MarshalOneWay is like [Marshal] for a value whose reader chooses its own type. It only checks that the
// JSON has all of the value.
func MarshalOneWay(value any) ([]byte, error) { return marshal(value, nil) }

// marshal encodes a value for the type into, which may be nil.
func marshal(value any, into reflect.Type) ([]byte, error) {
	encoded, err := marshalAsIs(value, into)
	if !errors.Is(err, ErrLoss) {
		return encoded, err
	}
	// Methods with a pointer receiver, such as those of big.Int, apply only through a pointer.
	pointer := reflect.New(reflect.TypeOf(value))
	pointer.Elem().Set(reflect.ValueOf(value))
	if into == pointer.Type().Elem() {
		into = pointer.Type()
	}
	if whole, err := marshalAsIs(pointer.Interface(), into); err == nil {
		return whole, nil
	}
	return encoded, err
}

func marshalAsIs(value any, into reflect.Type) ([]byte, error) {
	if value == nil {
		return []byte("null"), nil
	}
	v := reflect.ValueOf(value)
	if err := CheckTags(v.Type()); err != nil {
		return nil, err
	}
	encoded, err := json.Marshal(value)
	if err != nil {
		return nil, describeEncoding(value, err)
	}
	if tooDeep(encoded) {
		return nil, errTooDeep
	}
	encoded, lost := keepInstants(v, encoded)
	if lost != nil {
		return encoded, lost.errorIn(v.Type())
	}
	risk := riskOf(v.Type())
	c := checker{restored: into != nil, seen: new(visits)}
	if c.restored && into.Kind() == reflect.Interface {
		risk = uncertain
		c.asFloats = true
		c.untyped = true
	}
	if risk == none && !bytes.Contains(encoded, []byte("\ufffd")) { // the replacement of invalid UTF-8
		return encoded, nil
	}
	var after reflect.Value
	var undecodable error
	if c.restored && risk == uncertain {
		decoded := reflect.New(into)
		undecodable = Unmarshal(encoded, "", decoded.Interface())
		if undecodable == nil && !c.asFloats {
			after = decoded.Elem()
		}
	}
	if undecodable != nil {
		return encoded, fmt.Errorf("%w: %v cannot be decoded again: %w; use concrete types with exported fields, or implement both json.Marshaler and json.Unmarshaler", ErrLoss, into, undecodable)
	}
	return encoded, c.compare(v, after).errorIn(v.Type())
}

func tooDeep(encoded []byte) bool {
	if len(encoded) <= 2*MaxDepth || bytes.Count(encoded, []byte("["))+bytes.Count(encoded, []byte("{")) <= MaxDepth {
		return false
	}
	depth := 0
	quoted := false
	for i := 0; i < len(encoded) && depth <= MaxDepth; i++ {
		switch c := encoded[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '[' || c == '{':
			depth++
		case c == ']' || c == '}':
			depth--
		}
	}
	return depth > MaxDepth
}

// CheckNumbers returns [ErrLoss] if decoding the JSON into a T rounds a number in an interface value.
func CheckNumbers[T any](encoded []byte) error {
	if riskOf(reflect.TypeFor[T]()) == none {
		return nil
	}
	exact := reflect.New(reflect.TypeFor[T]())
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber()
	_ = decoder.Decode(exact.Interface()) // the caller's own decoding reports a failure
	return checker{restored: true, numbersOnly: true, seen: new(visits)}.compare(exact.Elem(), reflect.Value{}).errorIn(exact.Type().Elem())
}
