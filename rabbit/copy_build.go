package rabbit

import (
	"errors"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/reason"
)

// This file builds copies. AMQP cannot modify or delay a queued message, so a counted retry, a delay
// or a dead letter is published as a new message, the copy, before the original is acked.

// Headers that record where a copy came from. Dead letters also have the settle.HeaderDead headers.
const (
	originExchangeHeader = "x-settle-exchange"    // the exchange of the first publish
	originKeyHeader      = "x-settle-routing-key" // the routing key of the first publish
	countQueueHeader     = "x-settle-queue"       // the queue that the count is for
)

// delayHeader sets the delay on a delayed-message exchange, which leaves it on the message.
const delayHeader = "x-delay"

// stale reports whether a header describes earlier deliveries, dead-lettering or routing. A copy
// must not inherit it, or the copy would be counted, routed or dropped as a cycle because of its
// original.
func stale(header string) bool {
	switch header {
	case deliveryCountHeader, acquiredCountHeader, "CC", "BCC", delayHeader, returnHeader, dueHeader, movedHeader, settle.HeaderSnoozes,
		backend.CrashHeader, markHeader:
		return true
	}
	return recordsDeath(header)
}

func recordsDeath(header string) bool {
	return header == deathHeader || strings.HasPrefix(header, "x-first-death-") || strings.HasPrefix(header, "x-last-death-")
}

// baseCopy returns a publishing with d's body, properties and headers. extra is how many headers the
// caller will add. It omits stale headers, the expiration, and the user ID, which the server accepts
// only from that user.
func baseCopy(d *amqp.Delivery, extra int) amqp.Publishing {
	headers := make(amqp.Table, len(d.Headers)+extra)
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

// retry returns the copy for the message's next attempt on the same queue.
func (m *copyMaker) retry(d *amqp.Delivery, attempt int) amqp.Publishing {
	p := baseCopy(d, 6)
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
	p := m.retry(d, attempts)
	p.Expiration = d.Expiration
	for name, v := range d.Headers {
		switch {
		case name == deathHeader:
			p.Headers[name] = withoutReturns(v, m.queue)
		case name == dueHeader || recordsDeath(name):
			p.Headers[name] = v
		}
	}
	return p
}

// dead returns the copy for the dead-letter queue. It has no count, so a consumer of that queue
// starts at the first attempt.
func (m *copyMaker) dead(d *amqp.Delivery, attempt int, cause error) amqp.Publishing {
	p := baseCopy(d, 7)
	delete(p.Headers, m.countHeader)
	delete(p.Headers, countQueueHeader)
	delete(p.Headers, settle.HeaderDeadCause)
	delete(p.Headers, settle.HeaderExpires)
	delete(p.Headers, expiredHeader)
	m.keepOrigin(d, p.Headers)
	p.Headers[settle.HeaderDeadSource] = queueName(m.queue)
	p.Headers[settle.HeaderDeadAttempt] = int64(attempt)
	p.Headers[settle.HeaderDeadAt] = time.Now().UnixMilli()
	if cause != nil {
		p.Headers[settle.HeaderDeadCause] = reason.Text(cause)
	}
	if errors.Is(cause, errExpired) {
		p.Headers[expiredHeader] = true
	}
	return p
}

// keepOrigin records the exchange and routing key, which a copy loses by going through the default
// exchange. It keeps the values that an earlier copy recorded.
func (m *copyMaker) keepOrigin(d *amqp.Delivery, headers amqp.Table) {
	if m.sentDirectly(d) {
		return
	}
	headers[originExchangeHeader] = d.Exchange
	headers[originKeyHeader] = d.RoutingKey
}

// sentDirectly reports whether d was published directly to this queue, as copies are.
func (m *copyMaker) sentDirectly(d *amqp.Delivery) bool {
	return d.RoutingKey == m.queue && (d.Exchange == "" || d.Exchange == delayExchange(m.queue))
}

// key returns the Message.Key that d was published with, or else its original routing key.
func (m *copyMaker) key(d *amqp.Delivery) string {
	if len(d.Headers) == 0 {
		return d.RoutingKey
	}
	if key, ok := d.Headers[keyHeader].(string); ok {
		return key
	}
	if origin, ok := d.Headers[originKeyHeader].(string); ok && m.sentDirectly(d) {
		return origin
	}
	return d.RoutingKey
}

// milliseconds returns the delay to request for d. The extra millisecond covers the truncation of
// the server's clock.
func milliseconds(d time.Duration) int64 { return ceilMilliseconds(d) + 1 }

// ceilMilliseconds rounds d up, to at most longestServerDelay. A message with a longer delay returns early,
// and waits again.
func ceilMilliseconds(d time.Duration) int64 {
	return int64((min(d, longestServerDelay) + time.Millisecond - 1) / time.Millisecond)
}
