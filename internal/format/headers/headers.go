// Package headers enforces the limits on message headers that every publisher shares.
package headers

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"time"
)

// The limits follow the RabbitMQ client, which closes the connection when it receives a table
// that is nested more than 32 deep or has more than 8,192 entries. MaxValues leaves capacity for
// the headers that settle and the broker add to retries and dead letters. MariaDB stores JSON of at most
// 31 levels, one of which is the headers object.
const (
	// MaxDepth is how many lists and maps one header value may nest.
	MaxDepth = 30
	// MaxValues is how many values a message's headers may hold: headers, list items and map entries.
	MaxValues = 8000
)

// maxOwn is how many of settle's own headers are not counted, so that a message at the limit can
// still be relayed and redriven.
const maxOwn = 64

var (
	errTooDeep = fmt.Errorf("is nested more than %d levels deep or contains itself; flatten it or move it to the body", MaxDepth)
	errTooMany = fmt.Errorf("exceeds the limit of %d header values per message, counting list items and map entries; "+
		"move the data to the body", MaxValues)
)

// Check returns an error that names the header if h exceeds MaxDepth or MaxValues. It terminates on
// values that contain themselves, so call it before anything else walks or prints h. The caller adds
// its package prefix and marks the error as permanent.
func Check(h map[string]any) error {
	left := budget(MaxValues)
	for name := range h {
		if left < MaxValues+maxOwn && strings.HasPrefix(name, "x-settle-") {
			left++
		}
	}
	for name, value := range h {
		if err := left.walk(reflect.ValueOf(value), 0); err != nil {
			return fmt.Errorf("header %.100q %w", name, err)
		}
	}
	return nil
}

// budget is how many more values the message may have.
type budget int

// walk counts v and all values inside it. depth is the number of containers around v.
func (b *budget) walk(v reflect.Value, depth int) error {
	if *b--; *b < 0 {
		return errTooMany
	}
	for hops := 0; v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface; hops++ {
		if hops > MaxDepth {
			return errTooDeep
		}
		v = v.Elem()
	}
	switch kind := v.Kind(); {
	case kind != reflect.Map && kind != reflect.Slice && kind != reflect.Array && kind != reflect.Struct:
		return nil
	case v.Type() == reflect.TypeFor[json.RawMessage]():
		return b.walkJSON(v.Bytes(), depth)
	case v.Type() == reflect.TypeFor[time.Time]():
		return nil
	case kind != reflect.Map && kind != reflect.Struct && v.Type().Elem().Kind() == reflect.Uint8:
		return nil // bytes are one value
	case depth >= MaxDepth:
		return errTooDeep
	}
	return b.walkInside(v, depth+1)
}

func (b *budget) walkInside(v reflect.Value, depth int) (err error) {
	switch v.Kind() {
	case reflect.Map:
		for entries := v.MapRange(); err == nil && entries.Next(); {
			err = b.walk(entries.Value(), depth)
		}
	case reflect.Struct:
		for i := 0; err == nil && i < v.NumField(); i++ {
			// Only the fields that encoding/json writes.
			if f := v.Type().Field(i); (f.IsExported() || f.Anonymous) && f.Tag.Get("json") != "-" {
				err = b.walk(v.Field(i), depth)
			}
		}
	default:
		for i := 0; err == nil && i < v.Len(); i++ {
			err = b.walk(v.Index(i), depth)
		}
	}
	return err
}

// walkJSON checks embedded JSON as the value that a consumer decodes from it. Invalid JSON is left
// to the publisher's encoder, which rejects it.
func (b *budget) walkJSON(text []byte, depth int) error {
	var decoded any
	dec := json.NewDecoder(bytes.NewReader(text))
	dec.UseNumber()
	if dec.Decode(&decoded) != nil {
		return nil
	}
	*b++ // the caller has counted this value
	return b.walk(reflect.ValueOf(decoded), depth)
}
