package rabbit

import (
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/reason"
)

// This file makes the copy of a message that a retry, a wait or a dead letter
// publishes before the original is acknowledged.

// Headers that a copy carries beside the message's own and those of settle.HeaderDead..., so that
// the consumer or the person who finds it knows where it came from.
const (
	originExchangeHeader = "x-settle-exchange"    // what the message was first published to
	originKeyHeader      = "x-settle-routing-key" // and under which key
	countQueueHeader     = "x-settle-queue"       // the queue that the count is for
)

// delayHeader is how the delayed-message exchange is told the delay; it
// leaves the header on the message.
const delayHeader = "x-delay"

// stale reports whether a header belongs to the message's past: to deliveries
// and deaths that the server recorded, or to routing that was done. A copy with
// it would be counted, routed or taken for a cycle on account of its original.
func stale(header string) bool {
	switch header {
	case deliveryCountHeader, acquiredCountHeader, "CC", "BCC", delayHeader, returnHeader, dueHeader, movedHeader, settle.HeaderSnoozes:
		return true
	}
	return recordsDeath(header)
}

func recordsDeath(header string) bool {
	return header == deathHeader || strings.HasPrefix(header, "x-first-death-") || strings.HasPrefix(header, "x-last-death-")
}

// clean returns the publishing that carries d on: its body, and all properties
// and headers that are the message's own, in their AMQP types. The user ID goes, as the
// server refuses another's; so does the expiration.
func clean(d *amqp.Delivery, room int) amqp.Publishing {
	headers := make(amqp.Table, len(d.Headers)+room)
	for name, v := range d.Headers {
		if !stale(name) {
			headers[name] = v
		}
	}
	return amqp.Publishing{
		Headers:         headers,
		ContentType:     d.ContentType,
		ContentEncoding: d.ContentEncoding,
		DeliveryMode:    d.DeliveryMode,
		Priority:        d.Priority,
		CorrelationId:   d.CorrelationId,
		ReplyTo:         d.ReplyTo,
		MessageId:       d.MessageId,
		Timestamp:       d.Timestamp,
		Type:            d.Type,
		AppId:           d.AppId,
		Body:            d.Body,
	}
}

// copyMaker makes the copies of one queue.
type copyMaker struct {
	queue       string
	countHeader string
}

// again is the copy that is the message's next attempt on the same queue.
func (m *copyMaker) again(d *amqp.Delivery, attempt int) amqp.Publishing {
	p := clean(d, 6)
	p.Headers[m.countHeader] = int64(attempt)
	p.Headers[countQueueHeader] = m.queue
	m.keepOrigin(d, p.Headers)
	if m.expires(d.Headers).IsZero() {
		delete(p.Headers, settle.HeaderExpires)
	}
	return p
}

// released is the copy that replaces a message no handler has started. Unlike a retry it keeps the
// expiration, the end of a delay and the record of earlier dead-lettering.
func (m *copyMaker) released(d *amqp.Delivery, attempts int) amqp.Publishing {
	p := m.again(d, attempts)
	p.Expiration = d.Expiration
	for name, v := range d.Headers {
		if name == dueHeader || recordsDeath(name) {
			p.Headers[name] = v
		}
	}
	return p
}

// dead is the copy for the dead-letter queue. It carries no count: whoever
// consumes that queue begins at the first attempt.
func (m *copyMaker) dead(d *amqp.Delivery, attempt int, cause error) amqp.Publishing {
	p := clean(d, 7)
	delete(p.Headers, m.countHeader)
	delete(p.Headers, countQueueHeader)
	delete(p.Headers, settle.HeaderDeadCause)
	delete(p.Headers, settle.HeaderExpires)
	m.keepOrigin(d, p.Headers)
	p.Headers[settle.HeaderDeadSource] = queueName(m.queue)
	p.Headers[settle.HeaderDeadAttempt] = int64(attempt)
	p.Headers[settle.HeaderDeadAt] = time.Now().UnixMilli()
	if cause != nil {
		p.Headers[settle.HeaderDeadCause] = reason.Text(cause)
	}
	return p
}

// keepOrigin notes exchange and routing key, which a copy by the default
// exchange does not have any more. The first copy's note stays.
func (m *copyMaker) keepOrigin(d *amqp.Delivery, headers amqp.Table) {
	if m.cameBack(d) {
		return
	}
	headers[originExchangeHeader] = d.Exchange
	headers[originKeyHeader] = d.RoutingKey
}

// cameBack reports whether d was published to this very queue, as copies are.
func (m *copyMaker) cameBack(d *amqp.Delivery) bool {
	return d.RoutingKey == m.queue && (d.Exchange == "" || d.Exchange == delayExchange(m.queue))
}

// key is the key that the message was published with, by our publisher, else
// the routing key that it was first published under.
func (m *copyMaker) key(d *amqp.Delivery) string {
	if len(d.Headers) == 0 {
		return d.RoutingKey
	}
	if key, ok := d.Headers[keyHeader].(string); ok {
		return key
	}
	if origin, ok := d.Headers[originKeyHeader].(string); ok && m.cameBack(d) {
		return origin
	}
	return d.RoutingKey
}

// milliseconds is the delay that the server is told for d: never less than d,
// also if its clock drops fractions.
func milliseconds(d time.Duration) int64 { return ceilMilliseconds(d) + 1 }

func ceilMilliseconds(d time.Duration) int64 {
	return int64((d + time.Millisecond - 1) / time.Millisecond)
}
