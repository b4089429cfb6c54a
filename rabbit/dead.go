package rabbit

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/backend"
)

// This file decodes dead letters, whether settle, the server or another program made them.
// dead_walk.go lists them, and dead_copy.go redrives them.

// DeadLetters returns the dead-letter queue with the given name, for use with package deadletter.
// It reads messages that were dead-lettered by this package, by the server or by other programs.
//
// Reading a classic queue needs the read permission. Reading a quorum queue also needs the write
// permission on amq.default, because messages that the server might drop at a requeue are replaced with
// copies. Without it, calls fail with [deadletter.ErrMayLoseData]. With Config.ManagementURL, a
// dead-letter queue that has no delivery limit is read without copies, and needs only the read permission.
//
// Calls for the same queue take turns, and each waits for at most a minute. Between processes that
// needs the configure permission on the name queue + ".settle-lock".
//
// Before RabbitMQ 4.3, every message of a quorum queue is replaced. From 4.3 on, only a message with
// a delivery count is, and those behind it. That keeps the order, the IDs and the page cursors. A
// call that is still copying 5 s after its context ends fails, and leaves the queue in a different
// order. The web UI thus cannot list a queue that takes over 10 s to copy.
//
//   - A copy keeps the body, properties and headers, including x-death, and gains x-settle-moved. It
//     loses the user ID, and its exchange and routing key become those of a direct publish.
//   - Its TTL restarts. Frequent listing before 4.3 thus postpones retention by message-ttl.
//   - The order can change if the queue has consumers or priorities, if messages arrive meanwhile, or
//     if a call is interrupted.
//
// A call also fails with ErrMayLoseData during a memory or disk alarm, and from 4.3 on if the queue
// drops its head and may be near its x-max-length-bytes. Without Config.ManagementURL, each message is
// assumed to have the server's default maximum of 16 MiB, and a name so long that it hides the queue's
// arguments also fails the call.
//
// With Filter.AllowLoss, messages that cannot be copied are requeued. That is safe if neither the queue
// nor a policy has a delivery limit. From 4.3 on it is also safe for dead letters that settle published.
// With x-max-length-bytes, the override accepts that copies push out the oldest messages. A copy is
// about 500 bytes larger than an original with x-death. If a byte limit is reached unexpectedly and the
// queue has no consumers, the call fails after the first batch that displaced messages. Raise the limit
// before you try again.
func (b *Broker) DeadLetters(queue string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{broker: b, queue: queue, countHeader: CountHeader}, queue)
}

// DeadLetters implements [deadletter.Source]. name is a queue name.
func (q *ClassicQueue) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{broker: q.Broker, queue: name, consumed: q.Queue, countHeader: cmp.Or(q.CountHeader, CountHeader)}, name)
}

// DeadLetters implements [deadletter.Source]. name is a queue name.
func (q *QuorumQueue) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{broker: q.Broker, queue: name, consumed: q.Queue, countHeader: cmp.Or(q.CountHeader, CountHeader)}, name)
}

// deadLetters implements deadletter.Queue for one queue. It keeps no state between calls.
type deadLetters struct {
	broker      *Broker
	queue       string
	consumed    string // the queue of the source that created it, if any
	countHeader string
}

// Name implements [deadletter.Queue].
func (q *deadLetters) Name() string { return queueName(q.queue) }

// read returns d as a dead letter without an ID, and the publishing that would redrive it.
func (q *deadLetters) read(d *amqp.Delivery) (*deadletter.Letter, amqp.Publishing) {
	back := baseCopy(d, 3)
	delete(back.Headers, settle.HeaderExpires)
	delete(back.Headers, expiredHeader)
	delete(back.Headers, q.countHeader)
	delete(back.Headers, countQueueHeader)
	l := deadletter.Read(settle.Message{
		ID: d.MessageId, Headers: settle.Headers(back.Headers), Body: d.Body, Priority: int(d.Priority),
		CorrelationID: d.CorrelationId, Type: d.Type, ContentType: d.ContentType, ContentEncoding: d.ContentEncoding, ReplyTo: d.ReplyTo,
	})
	back.Headers = make(amqp.Table, len(l.Message.Headers)+3)
	maps.Copy(back.Headers, l.Message.Headers)

	if name, ok := strings.CutPrefix(l.Source, sourcePrefix); ok {
		l.To, _ = strconv.Unquote(name)
	}
	// A redriven message may still have the header, so the cause must agree.
	l.Expired = d.Headers[expiredHeader] == true && l.Cause == errExpired.Error()
	if deaths := Deaths(&settle.Delivery{Headers: settle.Headers(d.Headers)}); len(deaths) > 0 {
		last := deaths[0]
		if last.Reason == "expired" && waitsFor(last.Queue) == q.queue {
			l.Live = true // it has only waited for its delay
		} else {
			l.Live = slices.ContainsFunc(deaths, func(d Death) bool { return d.Queue == q.queue })
			applyDeath(l, last)
			if l.To == last.Queue && hasExpired(d.Headers, deaths) {
				l.Expired = true
				l.Cause = errExpired.Error()
			}
		}
		if _, known := back.Headers[originKeyHeader]; !known && len(last.Keys) > 0 && (last.Exchange != "" || last.Keys[0] != last.Queue) {
			back.Headers[originExchangeHeader] = last.Exchange
			back.Headers[originKeyHeader] = last.Keys[0]
		}
	}
	l.Live = l.Live || l.To == q.queue
	l.Message.Key = cmp.Or(text(back.Headers[keyHeader]), text(back.Headers[originKeyHeader]))
	for _, own := range []string{keyHeader, originExchangeHeader, originKeyHeader} {
		delete(l.Message.Headers, own)
	}
	if len(l.Message.Headers) == 0 {
		l.Message.Headers = nil
	}
	return l, back
}

// applyDeath adds the server's latest record to l. Our copies carry no x-death, so the record is
// newer than the settle.HeaderDead headers. Those remain when a shovel moves a dead letter back.
func applyDeath(l *deadletter.Letter, last Death) {
	switch l.To {
	case last.Queue: // moved back, and dead-lettered again
		l.Cause = last.Reason
		l.Attempts = 0
		l.Expired = false
	case "":
		l.Source = queueName(last.Queue)
		l.To = last.Queue
	}
	l.Cause = cmp.Or(l.Cause, last.Reason)
	switch {
	case last.Count > 1:
		// The server keeps the time of the first occurrence only. A time that is too early would
		// let a deletion by age remove a recent dead letter.
		l.At = time.Time{}
	case last.At.After(l.At):
		l.At = last.At
	}
}

// movedHeader is on a message that a walk has moved to the end of its queue. Its value is the original
// identity, moveMark and a positive number by which the walk recognizes its copies.
const movedHeader, moveMark = "x-settle-moved", "."

// newMark returns a number for movedHeader. It always has ten digits, so that the copy of a copy is
// no larger.
func newMark() int { return 1e9 + rand.IntN(1e9) }

// moved returns the two parts of movedHeader, or zero values.
func moved(d *amqp.Delivery) (first string, mark int) {
	first, number, _ := strings.Cut(text(d.Headers[movedHeader]), moveMark)
	mark, _ = strconv.Atoi(number)
	return first, mark
}

// replacement returns the copy that takes the place of d in its queue. It reads as the same dead
// letter, and has no delivery count.
func (q *deadLetters) replacement(d *amqp.Delivery, mark int) amqp.Publishing {
	p := baseCopy(d, 5)
	p.Expiration = d.Expiration
	for name, v := range d.Headers {
		if recordsDeath(name) || name == dueHeader || name == settle.HeaderSnoozes || name == backend.CrashHeader {
			p.Headers[name] = v
		}
	}
	p.Headers[movedHeader] = identity(d) + moveMark + strconv.Itoa(mark)
	if l, _ := q.read(d); !l.Live {
		return p
	}
	// The consumer of a live message needs its routing key and its attempts.
	maker := copyMaker{queue: q.queue, countHeader: q.countHeader}
	maker.keepOrigin(d, p.Headers)
	c, _ := countsOf(d, q.queue, q.countHeader, true, -1)
	c.server -= failuresIn(list(d.Headers[deathHeader]), q.queue) // the copy's x-death counts those
	if c.server > 0 {
		p.Headers[q.countHeader] = int64(c.attempt() - 1)
		p.Headers[countQueueHeader] = q.queue
	}
	return p
}

// identity hashes the parts of a dead letter that do not change while it is queued, because AMQP has
// no ID for a queued message. Identical dead letters have the same identity.
func identity(d *amqp.Delivery) string {
	if first, mark := moved(d); mark > 0 {
		return first
	}
	h := sha256.New()
	fmt.Fprintf(h, "%q %q %q %q %d\n", d.Exchange, d.RoutingKey, d.MessageId, d.CorrelationId, d.Timestamp.Unix())
	for _, name := range slices.Sorted(maps.Keys(d.Headers)) {
		if name != deliveryCountHeader && name != acquiredCountHeader {
			fmt.Fprintf(h, "%q %T %v\n", name, d.Headers[name], d.Headers[name])
		}
	}
	h.Write(d.Body)
	return hex.EncodeToString(h.Sum(nil)[:8])
}

// CanEdit implements [deadletter.Editor].
func (*deadLetters) CanEdit() bool { return true }
