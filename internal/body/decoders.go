package body

import (
	"reflect"
	"sync"
)

// decoders holds the code pointers of the handlers that dead-letter undecodable bodies.
var decoders sync.Map

// MarkDecoder records that the handler function h dead-letters messages that it cannot decode. The
// runtime warns if such a handler has no dead-letter queue.
func MarkDecoder(h any) { decoders.Store(reflect.ValueOf(h).Pointer(), nil) }

// IsDecoder reports whether h has the same code as a function passed to MarkDecoder.
func IsDecoder(h any) bool {
	_, ok := decoders.Load(reflect.ValueOf(h).Pointer())
	return ok
}
