package jsonvalue

import (
	"bytes"
	"iter"
	"reflect"
	"time"
)

// This file keeps the instant of a time whose zone offset is not in whole minutes. RFC 3339 omits the
// offset's seconds, which moves the instant. Most zones had such offsets before about 1900, so the zero time
// has one after a driver has converted it to the local zone.

// keepInstants returns the JSON of v with each such time in UTC. It replaces the time's text, so that it
// also covers a type whose own method prints a time.Time field in that format.
func keepInstants(v reflect.Value, encoded []byte) ([]byte, *loss) {
	var found oddTimes
	for range zonedTexts(encoded) { // only JSON with a zone offset needs the walk
		found.collect(v, checker{seen: new(visits)})
		break
	}
	if len(found) == 0 {
		return encoded, nil
	}
	var result []byte
	copied := 0
	for start, end := range zonedTexts(encoded) {
		odd := found[string(encoded[start:end])]
		if odd == nil {
			continue
		}
		utc, err := odd.instant.UTC().MarshalText()
		if err != nil {
			return encoded, &loss{reason: changed}
		}
		if odd.count--; odd.count < 0 || odd.mixed {
			return encoded, &loss{reason: ambiguous}
		}
		result = append(append(result, encoded[copied:start]...), utc...)
		copied = end
	}
	return append(result, encoded[copied:]...), nil
}

// zonedTexts returns the bounds of each JSON string that ends in a zone offset, such as -04:56.
func zonedTexts(encoded []byte) iter.Seq2[int, int] {
	const offset = len("-04:56")
	return func(yield func(start, end int) bool) {
		for start := 0; ; {
			length := bytes.IndexByte(encoded[start:], '"')
			if length < 0 {
				return
			}
			end := start + length
			if length > offset && encoded[end-len(":56")] == ':' && (encoded[end-offset] == '-' || encoded[end-offset] == '+') && !yield(start, end) {
				return
			}
			start = end + 1
		}
	}
}

// oddTimes holds the times of a value whose offsets have seconds, by their text.
type oddTimes map[string]*oddTime

type oddTime struct {
	instant time.Time
	count   int  // of the times with this text
	mixed   bool // they are not all the same instant
}

// collect adds the times in v. Of a type with its own encoder, it reads only the fields that are times,
// because other fields may need the type's lock.
func (found *oddTimes) collect(v reflect.Value, at checker) {
	if at.depth++; !v.IsValid() || at.depth > maxRecursion || at.seen.repeats(at, v, reflect.Value{}) {
		return
	}
	if v.Type() == reflect.TypeFor[time.Time]() && v.CanInterface() {
		found.add(v.Interface().(time.Time))
		return
	}
	s := shapeOf(site{v.Type(), v.CanAddr()})
	switch kind := v.Kind(); {
	case kind == reflect.Pointer, kind == reflect.Interface:
		found.collect(v.Elem(), at)
	case kind == reflect.Struct:
		for _, f := range s.fields {
			value, err := v.FieldByIndexErr(f.index)
			if err == nil && f.omitted == "" && (!s.encodes || holdsTime(f)) {
				found.collect(value, at)
			}
		}
	case s.encodes:
	case kind == reflect.Map:
		for key, value := range v.Seq2() {
			found.collect(key, at)
			found.collect(value, at)
		}
	case (kind == reflect.Slice || kind == reflect.Array) && v.Type().Elem().Kind() != reflect.Uint8:
		for i := range v.Len() {
			found.collect(v.Index(i), at)
		}
	}
}

// holdsTime reports whether a field is a time, or a type that embeds or wraps one.
func holdsTime(f field) bool {
	t := f.Type
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t == reflect.TypeFor[time.Time]() || f.Type.Kind() == reflect.Struct && shapeOf(f.site).encodes
}

func (found *oddTimes) add(t time.Time) {
	if _, offset := t.Zone(); offset%60 == 0 {
		return
	}
	if *found == nil {
		*found = oddTimes{}
	}
	text := t.Format(time.RFC3339Nano)
	odd := (*found)[text]
	if odd == nil {
		odd = &oddTime{instant: t}
		(*found)[text] = odd
	}
	odd.count++
	odd.mixed = odd.mixed || !t.Equal(odd.instant)
}
