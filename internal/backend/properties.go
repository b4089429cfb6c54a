package backend

import (
	"strconv"
	"time"

	"github.com/settlemq/settle"
)

// This file maps a message to the string headers of brokers that have no fields for its
// metadata. Pulsar and Kafka share these names, which are part of the wire format.

// The names that package settle does not declare. Each backend exports and documents them.
const (
	PropertyID        = "x-settle-id"
	PropertyAttempts  = "x-settle-attempts"
	PropertyFor       = "x-settle-for"
	PropertyPublished = "x-settle-published"
)

// Property is a field of a message as a header. A publisher omits it if Value is empty.
type Property struct{ Name, Value string }

// Properties returns the fields of a message that is published at now.
func Properties(m *settle.Message, now time.Time) [7]Property {
	var expires string
	if m.Expires > 0 {
		expires = strconv.FormatInt(Expiry(now, m.Expires), 10)
	}
	return [...]Property{
		{PropertyID, m.ID},
		{settle.HeaderCorrelationID, m.CorrelationID},
		{settle.HeaderType, m.Type},
		{settle.HeaderContentType, m.ContentType},
		{settle.HeaderContentEncoding, m.ContentEncoding},
		{settle.HeaderReplyTo, m.ReplyTo},
		{settle.HeaderExpires, expires},
	}
}

// IsProperty reports whether a header carries a field of a message.
func IsProperty(name string) bool {
	switch name {
	case PropertyID, settle.HeaderCorrelationID, settle.HeaderType, settle.HeaderContentType, settle.HeaderContentEncoding,
		settle.HeaderReplyTo, settle.HeaderExpires:
		return true
	}
	return false
}

// SetProperty stores a header in the field of d that it carries. It ignores other headers.
func SetProperty(d *settle.Delivery, name, value string) {
	switch name {
	case PropertyID:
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
		d.Expires = ReadExpiry(value)
	}
}

// PropertyText returns the string form of a header value. Strings and bytes are unchanged; numbers and
// booleans use Go's formatting. It returns false for any other type.
func PropertyText(value any) (string, bool) {
	switch v := value.(type) {
	case string:
		return v, true
	case []byte, bool, int, int8, int16, int32, int64, uint, uint8, uint16, uint32, uint64, float32, float64:
		return settle.Headers{"": value}.Get(""), true
	}
	return "", false
}
