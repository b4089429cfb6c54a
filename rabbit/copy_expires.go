package rabbit

import (
	"cmp"
	"errors"
	"maps"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file implements message expiry. The expiration property makes the server remove a message at
// the head of a queue. A header gives consumers the same deadline, for prefetched messages and for
// copies. Delayed copies cannot use the property, because a wait queue would treat it as the end of
// the delay.
//
// The expiry applies in the queue that a message was published to, also when it returns there through a
// retry topology. It does not apply in a dead-letter queue, or behind a custom delay queue.

// expiredHeader marks a dead letter that settle published for an expired message.
const expiredHeader = "x-settle-expired"

var errExpired = errors.New("expired") // the reason that the server records for an expiry

// setExpiry makes the message expire after d, or never if d is 0.
func (o *outgoing) setExpiry(d time.Duration, now time.Time) {
	if d == 0 {
		delete(o.msg.Headers, settle.HeaderExpires) // forwarded from another message
		return
	}
	if o.msg.Headers == nil {
		o.msg.Headers = make(amqp.Table, 2)
	}
	o.msg.Headers[settle.HeaderExpires] = backend.Expiry(now, d)
	delete(o.msg.Headers, settle.HeaderDeadSource) // forwarded too, and would disable the expiry
	maps.DeleteFunc(o.msg.Headers, func(name string, _ any) bool { return recordsDeath(name) })
	if d < longestServerDelay {
		o.msg.Expiration = expiration(d)
	}
}

// expires returns the time in the expiry header if it applies to this queue, or else the zero time. It
// applies to the queue that the message was published to, and so not to the consumers of a dead-letter
// queue or behind a delay queue. The wait queues of this queue count as a part of it.
func (m *copyMaker) expires(headers amqp.Table) time.Time {
	at, present := headers[settle.HeaderExpires]
	if !present {
		return time.Time{}
	}
	if _, dead := headers[settle.HeaderDeadSource]; dead { // a stored dead letter may still have the expiry
		return time.Time{}
	}
	if deaths := list(headers[deathHeader]); len(deaths) > 0 {
		// An entry moves to the front when it recurs, so the last one need not be the first death.
		first := cmp.Or(text(headers["x-first-death-queue"]), text(fields(deaths[len(deaths)-1])["queue"]))
		if first != m.queue && !strings.HasPrefix(first, m.queue+waitSuffix) {
			return time.Time{}
		}
	}
	return backend.ReadExpiry(at)
}

// deadline returns when a received message expires, or the zero time. An expiration property does not
// say when it began, so it counts from the first receipt.
func (c *consumer) deadline(d *delivery) time.Time {
	at := c.policy.expires(d.native.Headers)
	// An expiration of 0 asks for an immediate delivery or none, and this is that delivery.
	if ttl, ok := parseExpiration(d.native.Expiration); ok && ttl > 0 {
		if own := c.opened.Add(d.received).Add(ttl); at.IsZero() || own.Before(at) {
			return own
		}
	}
	if at.IsZero() && d.counts.returns > 0 {
		return removedExpiration(Deaths(&d.Delivery), c.policy.queue)
	}
	return at
}

// keepDeadline records the deadline of d in the headers of its copy.
func (d *delivery) keepDeadline(headers amqp.Table) {
	switch {
	case !d.Expires.IsZero():
		headers[settle.HeaderExpires] = backend.Expiry(d.Expires, 0)
	case d.native.Expiration == "0":
		headers[settle.HeaderExpires] = time.Now().UnixMilli()
	}
}

// removedExpiration returns the end of the expiration that queue removed when it dead-lettered a
// message, or the zero time. The server's time of that event, in whole seconds, stands in for the receipt.
func removedExpiration(deaths []Death, queue string) time.Time {
	for _, death := range deaths {
		ttl, ok := parseExpiration(death.Expiration)
		switch {
		case !ok || death.Queue != queue || death.At.IsZero():
		case death.Reason == "expired":
			return death.At
		default:
			return death.At.Add(ttl)
		}
	}
	return time.Time{}
}

// hasExpired reports whether a message that the server dead-lettered is past its expiry in the queue
// that it last left. A consumer rejects an expired message, so the server may record only that.
func hasExpired(headers amqp.Table, deaths []Death) bool {
	last := deaths[0]
	if last.Reason != "rejected" {
		return last.Reason == "expired"
	}
	at := (&copyMaker{queue: last.Queue}).expires(headers)
	if at.IsZero() {
		at = removedExpiration(deaths, last.Queue)
	}
	return !at.IsZero() && !time.Now().Before(at)
}

func parseExpiration(property string) (time.Duration, bool) {
	if property == "" { // a failed parse allocates its error
		return 0, false
	}
	ms, err := strconv.ParseUint(property, 10, 42) // over 100 years, and still a valid Duration
	return time.Duration(ms) * time.Millisecond, err == nil
}
