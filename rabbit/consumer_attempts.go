package rabbit

import (
	"math"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file reads the attempt count of a message. It is the sum of the count header that copies
// carry, the server's count on a quorum queue, and the returns of consumer_returns.go.

// CountHeader is the default header in which a republished message carries its attempt count.
const CountHeader = "x-ruststream-retry-count"

const (
	deliveryCountHeader = "x-delivery-count" // set by quorum queues
	acquiredCountHeader = "x-acquired-count" // deliveries by a quorum queue, from 4.3 on
	deathHeader         = "x-death"
)

// maxCount bounds a count that was read, so that sums of two stay in range.
const maxCount = math.MaxInt32

// counts are the earlier attempts that the headers of one delivery record.
type counts struct {
	header  int // attempts that copies carried
	server  int // attempts that the server counted
	returns int // returns through the queue's dead-letter exchange

	interruptions bool // the server's count is of crashes, which spend no attempt
}

// attempt is the number of the delivery: 1 for the first.
func (c counts) attempt() int {
	if c.interruptions {
		return c.header + c.returns + 1
	}
	return c.header + c.returns + c.server + 1
}

// countsOf reads the counts of a delivery. serverCounts is true for a quorum queue, and limit is its
// declared x-delivery-limit, or negative. invalid is the value of a count header that is not a
// count, and otherwise nil.
func countsOf(d *amqp.Delivery, queue, header string, serverCounts bool, limit int) (c counts, invalid any) {
	if len(d.Headers) == 0 {
		return c, nil
	}
	if v, present := d.Headers[header]; present && !countedElsewhere(d.Headers, queue) {
		n, ok := count(v)
		if !ok {
			invalid = v
			if v == nil {
				invalid = struct{}{} // void
			}
		}
		c.header = n
	}
	// A first delivery has no server count. 4.3 passes on a publisher's header of that name.
	if serverCounts && d.Redelivered {
		c.server, _ = count(d.Headers[deliveryCountHeader])
		// From 4.0 on the publisher's header also appears after a return without a failure. A real
		// count never exceeds the number of deliveries.
		if acquired, ok := count(d.Headers[acquiredCountHeader]); ok && c.server > acquired {
			c.server = 0
		}
		// From 4.0 on a message that one quorum queue dead-lettered to another
		// keeps its count there, which may be past this queue's limit. Such a message is
		// delivered once, as its last attempt.
		if limit >= 0 {
			c.server = min(c.server, limit)
		}
	}
	return c, invalid
}

// count reads an integer of any AMQP type. It reports false for other types and negative values.
func count(v any) (int, bool) {
	var n int64
	switch v := v.(type) {
	case int8:
		n = int64(v)
	case uint8:
		n = int64(v)
	case int16:
		n = int64(v)
	case uint16:
		n = int64(v)
	case int32:
		n = int64(v)
	case uint32:
		n = int64(v)
	case int64:
		n = v
	case uint64:
		n = int64(min(v, maxCount))
	case int:
		n = int64(v)
	default:
		return 0, false
	}
	if n < 0 {
		return 0, false
	}
	return int(min(n, maxCount)), true
}

// countedElsewhere reports whether a message's count belongs to another queue. Copies name their
// queue in a header. Without that header, the count is foreign if another queue dead-lettered the
// message. Expiry is the exception, because the message only waited there.
func countedElsewhere(headers amqp.Table, queue string) bool {
	if counted, ok := headers[countQueueHeader].(string); ok {
		return counted != queue
	}
	died, present := headers[deathHeader]
	if !present {
		return false
	}
	deaths := list(died)
	if len(deaths) == 0 {
		return false
	}
	newest := fields(deaths[0])
	return text(newest["queue"]) != queue && text(newest["reason"]) != "expired"
}
