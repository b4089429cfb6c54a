package rabbit

import (
	"maps"
	"slices"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file keeps the copy of a message with very many headers decodable. settle and the server add
// headers to a copy, and amqp091-go decodes at most maxEntries of them.

// foldedHeader is a table with the headers that exceed maxCopyHeaders.
const foldedHeader = "x-settle-more-headers"

// maxCopyHeaders leaves capacity for the server's headers. A Publisher accepts fewer than this.
const maxCopyHeaders = maxEntries - 64

// foldHeaders moves the headers that exceed maxCopyHeaders into foldedHeader. It prefers those that no
// broker or library reads.
func foldHeaders(headers amqp.Table) {
	if len(headers) <= maxCopyHeaders {
		return
	}
	unfoldHeaders(headers) // a copy may be sent again
	folded := make(amqp.Table)
	names := slices.Sorted(maps.Keys(headers))
	for _, reserved := range []bool{false, true} {
		for _, name := range names {
			if len(headers) < maxCopyHeaders {
				break
			}
			if strings.HasPrefix(name, "x-") == reserved && !stale(name) && fieldDepth(headers[name]) < maxFieldDepth {
				folded[name] = headers[name]
				delete(headers, name)
			}
		}
	}
	headers[foldedHeader] = folded
}

// unfoldHeaders reverses foldHeaders. A header that was set since then keeps its value.
func unfoldHeaders(headers amqp.Table) {
	folded, ok := headers[foldedHeader].(amqp.Table)
	if !ok {
		return
	}
	delete(headers, foldedHeader)
	for name, value := range folded {
		if _, set := headers[name]; !set {
			headers[name] = value
		}
	}
}

// fieldDepth returns how many lists and tables a value nests.
func fieldDepth(value any) (depth int) {
	switch v := value.(type) {
	case []any:
		for _, item := range v {
			depth = max(depth, fieldDepth(item))
		}
	case amqp.Table:
		for _, item := range v {
			depth = max(depth, fieldDepth(item))
		}
	default:
		return 0
	}
	return depth + 1
}
