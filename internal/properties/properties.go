// Package properties maps a message to the string headers of brokers that have no fields for its
// metadata. Pulsar and Kafka share these names, which are part of the wire format.
package properties

import (
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/lifetime"
)

// The names that package settle does not declare. Each backend exports and documents them.
const (
	ID        = "x-settle-id"
	Attempts  = "x-settle-attempts"
	For       = "x-settle-for"
	Published = "x-settle-published"
)

// Field is a field of a message as a header. A publisher omits it if Value is empty.
type Field struct{ Name, Value string }

// Fields returns the fields of a message that is published at now.
func Fields(m *settle.Message, now time.Time) [7]Field {
	var expires string
	if m.Expires > 0 {
		expires = strconv.FormatInt(lifetime.End(now, m.Expires), 10)
	}
	return [...]Field{
		{ID, m.ID},
		{settle.HeaderCorrelationID, m.CorrelationID},
		{settle.HeaderType, m.Type},
		{settle.HeaderContentType, m.ContentType},
		{settle.HeaderContentEncoding, m.ContentEncoding},
		{settle.HeaderReplyTo, m.ReplyTo},
		{settle.HeaderExpires, expires},
	}
}

// IsField reports whether a header carries a field of a message.
func IsField(name string) bool {
	switch name {
	case ID, settle.HeaderCorrelationID, settle.HeaderType, settle.HeaderContentType, settle.HeaderContentEncoding,
		settle.HeaderReplyTo, settle.HeaderExpires:
		return true
	}
	return false
}

// SetField stores a header in the field of d that it carries. It ignores other headers.
func SetField(d *settle.Delivery, name, value string) {
	switch name {
	case ID:
		d.ID = value
	case settle.HeaderCorrelationID:
		d.CorrelationID = value
	case settle.HeaderType:
		d.Type = value
	case settle.HeaderContentType:
		d.ContentType = value
	case settle.HeaderContentEncoding:
		d.ContentEncoding = value
	case settle.HeaderReplyTo:
		d.ReplyTo = value
	case settle.HeaderExpires:
		d.Expires = lifetime.Read(value)
	}
}

// Text returns the string form of a header value. Strings and bytes are unchanged; numbers and
// booleans use Go's formatting. It returns false for any other type.
func Text(value any) (string, bool) {
	switch v := value.(type) {
	case string:
		return v, true
	case []byte, bool, int, int8, int16, int32, int64, uint, uint8, uint16, uint32, uint64, float32, float64:
		return settle.Headers{"": value}.Get(""), true
	}
	return "", false
}
