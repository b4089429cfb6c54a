package schema

import (
	"bytes"
	"slices"
)

// HeaderValue returns one header of a Headers column, as settle.Headers.Get formats it. It is empty
// if the header is absent or the text is not a complete JSON object. The result may alias text.
//
// It is many times faster than [DecodeHeaders], because it does not validate the other members.
func HeaderValue(text []byte, name string) []byte {
	var key, value []byte
	depth := 0
	start := -1 // start is where the value of the current member begins
	for i := 0; i < len(text); i++ {
		switch c := text[i]; c {
		case '"':
			from := i
			for i++; i < len(text) && text[i] != '"'; i++ {
				if text[i] == '\\' {
					i++
				}
			}
			if i >= len(text) {
				return nil
			}
			if depth == 1 && start < 0 {
				key = text[from : i+1]
			}
		case ':':
			if depth == 1 {
				start = i + 1
			}
		case '{', '[':
			depth++
		case '}', ']', ',':
			if depth == 1 && start >= 0 {
				if string(formatJSON(key)) == name { // the last duplicate wins
					value = text[start:i]
				}
				start = -1
			}
			if c != ',' {
				depth--
			}
		}
	}
	if depth != 0 {
		return nil
	}
	return formatJSON(bytes.TrimSpace(value))
}

// formatJSON formats a JSON value like settle.Headers.Get.
func formatJSON(v []byte) []byte {
	const safeDigits = 18 // fit an int64
	switch {
	case len(v) == 0:
		return nil
	case len(v) > 1 && v[0] == '"' && v[len(v)-1] == '"' && bytes.IndexByte(v, '\\') < 0:
		return v[1 : len(v)-1]
	case len(v) <= safeDigits && !slices.ContainsFunc(v, func(c byte) bool { return c < '0' || c > '9' }):
		return v
	}
	h, _ := DecodeHeaders(slices.Concat([]byte(`{"":`), v, []byte("}")))
	return []byte(h.Get(""))
}
