package rabbit

import (
	"fmt"
	"math"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file validates a message before it is written, because amqp091-go does not. A header table
// larger than a frame, or a short string over 255 bytes, closes the connection. A CC header that is
// not a list closes the channel with all its unconfirmed messages.

const (
	maxShort      = 255 // bytes of a short string
	frameOverhead = 8   // bytes of a frame in addition to its payload
	headerFixed   = 14  // bytes of a content header before its properties
)

// headroom is reserved for the headers that retries and dead-lettering add: x-death, counts and a
// cause. Without it a message could be delivered once, and then close its consumer's connection.
const headroom = 4 << 10

// checkFrames rejects a message that cannot be encoded within frameMax. Zero means no size limit.
func checkFrames(o *outgoing, frameMax int) error {
	for _, short := range [...]struct{ name, value string }{{"exchange", o.exchange}, {"routing key", o.key}} {
		if len(short.value) > maxShort {
			return tooLong(short.name, short.value)
		}
	}
	properties, err := propertiesSize(&o.msg)
	if err != nil {
		return err
	}
	headers, largest, err := headersSize(o.msg.Headers)
	if err != nil {
		return err
	}
	if size := headerFixed + properties + headers + o.growth; frameMax > 0 && size > frameMax-frameOverhead {
		return fmt.Errorf("rabbit: headers too large: %d bytes, the limit is %d (frame_max %d) and the largest is %q; shorten them, or raise the server's frame_max",
			size, frameMax-frameOverhead, frameMax, largest)
	}
	return nil
}

// propertiesSize returns the encoded size of the properties, without the headers.
func propertiesSize(m *amqp.Publishing) (size int, err error) {
	for _, short := range [...]struct{ name, value string }{
		{"content type", m.ContentType},
		{"content encoding", m.ContentEncoding},
		{"correlation id", m.CorrelationId},
		{"reply-to", m.ReplyTo},
		{"expiration", m.Expiration},
		{"message id", m.MessageId},
		{"type", m.Type},
		{"user id", m.UserId},
		{"app id", m.AppId},
	} {
		if len(short.value) > maxShort {
			return 0, tooLong(short.name, short.value)
		}
		if short.value != "" {
			size += 1 + len(short.value)
		}
	}
	if m.DeliveryMode > 0 {
		size++
	}
	if m.Priority > 0 {
		size++
	}
	if !m.Timestamp.IsZero() {
		size += 8
	}
	return size, nil
}

// headersSize returns how many bytes the headers take, and which takes the most.
func headersSize(headers amqp.Table) (size int, largest string, err error) {
	if len(headers) == 0 {
		return 0, "", nil
	}
	size = 4
	most := 0
	for name, value := range headers {
		n, err := fieldSize(value)
		if err != nil {
			return 0, "", fmt.Errorf("rabbit: header %q: %w", name, err)
		}
		if _, isList := value.([]any); !isList && (name == "CC" || name == "BCC") {
			return 0, "", fmt.Errorf("rabbit: header %q: must be a list of routing keys, not a %T", name, value)
		}
		if len(name) > maxShort {
			return 0, "", fmt.Errorf("rabbit: header %q...: name too long: %d bytes, the AMQP limit is %d", name[:32], len(name), maxShort)
		}
		n += 1 + len(name)
		size += n
		if n > most {
			largest = name
			most = n
		}
	}
	return size, largest, nil
}

func tooLong(name, value string) error {
	return fmt.Errorf("rabbit: %s too long: %d bytes, the AMQP limit is %d", name, len(value), maxShort)
}

// fieldSize returns how many bytes a header's value takes, its type included.
func fieldSize(value any) (int, error) {
	switch v := value.(type) {
	case nil:
		return 1, nil
	case bool, byte, int8:
		return 2, nil
	case int16, uint16:
		return 3, nil
	case int32, uint32, float32:
		return 5, nil
	case int: // the library writes 32 bits of it
		if v < math.MinInt32 || v > math.MaxInt32 {
			return 0, fmt.Errorf("%d overflows the 32 bits in which an int is sent; use int64", v)
		}
		return 5, nil
	case int64, float64, time.Time:
		return 9, nil
	case amqp.Decimal:
		return 6, nil
	case string:
		return 5 + len(v), nil
	case []byte:
		return 5 + len(v), nil
	case []any:
		size := 5
		for _, e := range v {
			n, err := fieldSize(e)
			if err != nil {
				return 0, err
			}
			size += n
		}
		return size, nil
	case amqp.Table:
		size := 5
		for name, e := range v {
			n, err := fieldSize(e)
			if err != nil {
				return 0, fmt.Errorf("%q: %w", name, err)
			}
			if len(name) > maxShort {
				return 0, fmt.Errorf("key %q... too long: the AMQP limit is %d bytes", name[:32], maxShort)
			}
			size += 1 + len(name) + n
		}
		return size, nil
	default:
		return 0, fmt.Errorf("unsupported type %T", value)
	}
}
