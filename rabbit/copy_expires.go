package rabbit

import (
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/lifetime"
)

// This file implements message expiry. The expiration property makes the server remove a message at
// the head of a queue. A header gives consumers the same deadline, for prefetched messages and for
// copies. Delayed copies cannot use the property, because a wait queue would treat it as the end of
// the delay.

// setExpiry makes the message expire after d, or never if d is 0.
func (o *outgoing) setExpiry(d time.Duration, now time.Time) {
	if d == 0 {
		delete(o.msg.Headers, settle.HeaderExpires) // forwarded from another message
		return
	}
	if o.msg.Headers == nil {
		o.msg.Headers = make(amqp.Table, 2)
	}
	o.msg.Headers[settle.HeaderExpires] = lifetime.End(now, d)
	delete(o.msg.Headers, settle.HeaderDeadSource) // forwarded too, and would disable the expiry
	delete(o.msg.Headers, deathHeader)
	if d < longestServerDelay {
		o.msg.Expiration = expiration(d)
	}
}

// expires returns when a message on this queue expires, or the zero time. A message that another
// queue dead-lettered never expires, unless it came from this queue's wait queue.
func (m *copyMaker) expires(headers amqp.Table) time.Time {
	at, present := headers[settle.HeaderExpires]
	if !present {
		return time.Time{}
	}
	if _, dead := headers[settle.HeaderDeadSource]; dead { // older releases leave the header on dead letters
		return time.Time{}
	}
	if deaths := list(headers[deathHeader]); len(deaths) > 0 && !strings.HasPrefix(text(fields(deaths[0])["queue"]), m.queue+waitSuffix) {
		return time.Time{}
	}
	return lifetime.Read(at)
}
