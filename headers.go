package settle

import "fmt"

// Headers are the metadata of a message. String values work on every backend; each backend
// documents the other types that it supports. A nil Headers can be read.
type Headers map[string]any

// Get returns the named header as a string. It formats values that are not strings or bytes, and
// returns "" if the header is absent or nil.
func (h Headers) Get(name string) string {
	switch v := h[name].(type) {
	case nil:
		return ""
	case string:
		return v
	case []byte:
		return string(v)
	default:
		return fmt.Sprint(v)
	}
}

// Clone returns a shallow copy of h.
func (h Headers) Clone() Headers {
	if h == nil {
		return nil
	}
	c := make(Headers, len(h)+1)
	for k, v := range h {
		c[k] = v
	}
	return c
}
