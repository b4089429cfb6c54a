package jsonvalue

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"unicode/utf8"
)

// This file finds the part of a value that JSON loses.

// The reasons for a loss, each with its remedy.
const (
	unexported  = "is unexported; export it, implement json.Marshaler and json.Unmarshaler, or tag it `json:\"-\"` if it is not needed"
	conflicting = "has the JSON name of another field; give it its own name with a tag"
	rounded     = "is a number in an interface value, where it is decoded as a float64 and rounded; use a concrete type, such as int64 or json.Number"
	notUTF8     = "is not valid UTF-8; use []byte, or strings.ToValidUTF8"
	notText     = "is decoded as another key; use a string or a number as the key type"
	overridden  = "is encoded by the AppendText method of an embedded field, instead of its MarshalText; implement AppendText too"
	ambiguous   = "has a time whose zone offset is not in whole minutes, and another value with the same text; convert the time with UTC"
	endless     = "is nested too deeply to be checked; tag the fields that its own JSON methods omit `json:\"-\"`"
	noAddress   = "has an encoding method with a pointer receiver, which JSON does not call in a map or an interface value; use a pointer"
	keyMethod   = "has a MarshalText method with a pointer receiver, which JSON does not call for a key; use a value receiver"
	changed     = "is different after decoding; implement both json.Marshaler and json.Unmarshaler, also for a struct that embeds a type with these methods"
)

// loss is the lost part of a value. A nil *loss means that nothing is lost.
type loss struct{ path, reason string }

// maxPath is the most characters of a path in an error.
const maxPath = 300

func (l *loss) in(step string) *loss {
	l.path = fmt.Sprintf("%.*s", maxPath, step+l.path)
	return l
}

func (l *loss) errorIn(root reflect.Type) error {
	if l == nil {
		return nil
	}
	return fmt.Errorf("%w: %v%s %s", ErrLoss, root, l.path, l.reason)
}

// checker has what is known about the position of a value.
type checker struct {
	restored    bool // the JSON will be decoded into the same type
	asFloats    bool // it is inside an interface value, so its numbers will be decoded as float64
	decoded     bool // it is inside a type with its own decoder, which may normalize values
	encoded     bool // it is inside a type with its own encoder, which may use other methods
	untyped     bool // it is inside an interface value, so its reader does not know its type
	numbersOnly bool // it was decoded, so only its json.Number values matter

	depth int // of the recursion
	seen  *visits
}

// compare returns the first loss in v. after is the decoded copy of v, or invalid if there is none.
func (c checker) compare(v, after reflect.Value) *loss {
	if c.depth++; c.depth > maxRecursion {
		return &loss{reason: endless}
	}
	if !v.IsValid() || c.seen.repeats(c, v, after) {
		return nil
	}
	if v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		return c.compareTarget(v, after)
	}
	s := shapeOf(site{v.Type(), v.CanAddr()})
	if s.twoTexts && !c.numbersOnly && !v.IsZero() && textsDiffer(v) {
		return &loss{reason: overridden}
	}
	if s.bypassed && c.needsAddress(v) {
		return &loss{reason: noAddress}
	}
	if (s.borrows || s.open) && !after.IsValid() && !c.numbersOnly {
		if decoded := reflect.New(v.Type()); json.Unmarshal(encode(v), decoded.Interface()) == nil {
			after = decoded.Elem()
		}
	}
	if s.encodes && c.asFloats && rounds(encode(v)) {
		return &loss{reason: rounded}
	}
	if s.trusted() || s.encodes && !after.IsValid() {
		if after.IsValid() && after.IsZero() && !v.IsZero() && !bytes.Equal(encode(v), encode(after)) {
			return &loss{reason: changed}
		}
		return nil
	}
	c.decoded = c.decoded || s.decodes
	c.encoded = c.encoded || s.encodes
	c.asFloats = c.asFloats && !s.encodes
	switch v.Kind() {
	case reflect.Struct:
		return c.compareFields(s, v, after)
	case reflect.Slice, reflect.Array, reflect.Map:
		return c.compareElements(v, after)
	}
	switch {
	case v.IsZero() && (c.decoded || isEmpty(after)):
	case v.Kind() == reflect.String && !s.encodes && !utf8.ValidString(v.String()):
		return &loss{reason: notUTF8}
	case c.asFloats && roundsScalar(v):
		return &loss{reason: rounded}
	case after.IsValid() && (after.IsZero() || !c.decoded && !v.Equal(after)):
		return &loss{reason: changed}
	}
	return nil
}

// needsAddress reports whether the JSON of v, whose own encoder was not called, is useless to its reader. That is so
// if the type's decoder rejects or misreads it. In an interface value, the plain JSON is enough unless it is empty.
func (c checker) needsAddress(v reflect.Value) bool {
	if c.numbersOnly || c.encoded || !v.CanInterface() {
		return false
	}
	addressable := reflect.New(v.Type()).Elem()
	addressable.Set(v)
	plain, own := encode(v), encode(addressable)
	switch {
	case bytes.Equal(plain, own):
		return false
	case c.untyped:
		return string(plain) == "{}"
	}
	decoded := reflect.New(v.Type())
	return json.Unmarshal(plain, decoded.Interface()) != nil || !bytes.Equal(encode(decoded.Elem()), own)
}

// compareTarget is compare for a pointer or an interface value.
func (c checker) compareTarget(v, after reflect.Value) *loss {
	v = v.Elem()
	isInterface := !v.CanAddr()
	if !v.IsValid() {
		return nil
	}
	if after.IsValid() {
		if after = after.Elem(); !after.IsValid() {
			if isEmpty(v) || string(encode(v)) == "null" {
				return nil
			}
			return &loss{reason: changed}
		}
	}
	if isInterface && (!after.IsValid() || after.Type() != v.Type()) {
		// A custom decoder may keep numbers exact.
		c.asFloats = c.restored && (!c.decoded || after.Kind() == reflect.Float64)
		c.untyped = true
		after = reflect.Value{}
	}
	return c.compare(v, after)
}

func (c checker) compareFields(s *shape, v, after reflect.Value) *loss {
	for i := range s.fields {
		f := &s.fields[i]
		value, err := v.FieldByIndexErr(f.index)
		if err != nil { // it is behind a nil pointer
			continue
		}
		var restored reflect.Value
		if after.IsValid() {
			if restored, err = after.FieldByIndexErr(f.index); err != nil {
				restored = reflect.Zero(f.Type)
			}
		}
		inner := c
		inner.asFloats = c.asFloats && !f.quoted
		inner.encoded = c.encoded || f.sparse && value.IsZero() // no method is needed to omit it
		if f.omitted == "" {
			if l := inner.compare(value, restored); l != nil {
				return l.in("." + f.goName)
			}
		} else if !c.numbersOnly && !isEmpty(value) && isEmpty(restored) {
			return &loss{"." + f.goName, f.omitted}
		}
	}
	return nil
}

func (c checker) compareElements(v, after reflect.Value) *loss {
	if after.IsValid() && after.Len() != v.Len() {
		if c.decoded && after.Len() > 0 {
			return nil
		}
		return &loss{reason: changed}
	}
	if v.Kind() == reflect.Map {
		return c.compareEntries(v, after)
	}
	if v.Type().Elem() == reflect.TypeFor[byte]() && !after.IsValid() {
		return nil
	}
	for i := range v.Len() {
		var restored reflect.Value
		if after.IsValid() {
			restored = after.Index(i)
		}
		if l := c.compare(v.Index(i), restored); l != nil {
			return l.in(fmt.Sprintf("[%d]", i))
		}
	}
	return nil
}

func (c checker) compareEntries(v, after reflect.Value) *loss {
	for entry := v.MapRange(); entry.Next(); {
		key := entry.Key()
		if isIndirectKey(key.Type()) {
			if key.Kind() == reflect.Pointer || key.IsNil() || key.Elem().Type() != reflect.TypeFor[string]() {
				return &loss{"[key]", notText}
			}
			key = key.Elem()
		}
		if key.Kind() == reflect.String && !utf8.ValidString(key.String()) {
			return &loss{"[key]", notUTF8}
		}
		decodesKey := reflect.PointerTo(key.Type()).Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
		if decodesKey && shapeOf(site{Type: key.Type()}).bypassed && c.needsAddress(key) {
			return &loss{"[key]", keyMethod}
		}
		var restored reflect.Value
		if after.IsValid() {
			restored = after.MapIndex(key) // it may be invalid: a key such as a time need not equal its decoded copy
		}
		if l := c.compare(entry.Value(), restored); l != nil {
			return l.in("[]") // the key is data
		}
	}
	return nil
}

func isEmpty(v reflect.Value) bool {
	return !v.IsValid() || v.IsZero() || (v.Kind() == reflect.Slice || v.Kind() == reflect.Map) && v.Len() == 0
}

// encode returns the JSON of a part of a value, or nil.
func encode(v reflect.Value) []byte {
	if v.CanAddr() {
		v = v.Addr()
	}
	if !v.CanInterface() {
		return nil
	}
	encoded, _ := json.Marshal(v.Interface())
	encoded, _ = keepInstants(v, encoded) // the whole value has passed the same check
	return encoded
}

// textsDiffer reports whether the two methods of a [texter] return different texts.
func textsDiffer(v reflect.Value) bool {
	if v.CanAddr() {
		v = v.Addr()
	}
	if !v.CanInterface() {
		return false
	}
	appended, _ := v.Interface().(texter).AppendText(nil) // encoding has already called it
	marshaled, err := v.Interface().(texter).MarshalText()
	return err != nil || !bytes.Equal(appended, marshaled)
}
