package pulsar

import (
	"cmp"
	"strconv"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// delivery is a settle.Delivery together with the session's state for it, in a single allocation. It
// is the Native value of the embedded Delivery. A redelivery gets a new one.
type delivery struct {
	settle.Delivery
	native   client.Message
	from     *origin
	extra    *deliveryExtra // nil until needed
	run      uint32
	epoch    uint16 // see tracker.epochs
	ackTried bool   // an ack was attempted; owned by the claiming settler
	// countedLocally means that Attempt includes failures that the broker does not know, so a nack
	// would lower it.
	countedLocally bool
	crashesRead    bool // Crashes is set; a local redelivery inherits that

	// tracker.mu guards the fields below.
	state  deliveryState
	marked bool // storeCrashes was called, so the settlement must reset the count
}

// origin is a session's state for one topic or partition. It lives as long as the session, or on the
// retry topic as long as the link.
type origin struct {
	owner     *consumer
	topic     string
	number    int32           // unique within the session
	native    client.Consumer // the client library's consumer
	copyTopic string          // the topic as configured; without RetryTopic, retries and redrives go there
	target    copyTarget      // the address of those copies

	// Only Receive uses the fields below; see runOf.
	last    entryID // the entry of the last batched message
	index   int32   // that message's batch index
	highest entryID
	run     uint32 // that message's run
	runs    uint32
}

// runOf distinguishes the times that the library receives the same batch. It returns 0 for the first
// time, and a new number for each possible redelivery. It relies on the order of arrival: the messages
// of a batch arrive by index, and batches arrive in order unless they are redelivered.
func (o *origin) runOf(id client.MessageID) uint32 {
	if id.BatchSize() <= 1 {
		return 0
	}
	at := entryOf(id)
	index := id.BatchIdx()
	switch {
	case at == o.last && index > o.index:
	case o.highest.before(at):
		o.highest = at
		o.run = 0
	default:
		o.runs++
		o.run = o.runs
	}
	o.last = at
	o.index = index
	return o.run
}

// deliveryExtra holds the state that few deliveries need. It is allocated separately to keep delivery
// small, because a session may hold thousands of them.
type deliveryExtra struct {
	// The settler that has claimed the delivery owns the copy state.
	sent     *sendResult // the copy that is in flight or confirmed
	due      time.Time   // when the delay of the verdict ends; zero without a delay
	minimal  bool        // the copy omits optional properties, to be smaller
	tooLate  bool        // the topic rejects the delivery time, so the copy has only its due time
	isolate  bool        // the copy may have been rejected, so it is sent in isolation
	buildErr error       // why no copy was sent
	// Broker lookups for the copy; nil if not started.
	schemaVersion *future[[]byte]
	binaryKey     *future[bool]

	// The fields below are used only with an AckTimeout, and are guarded by tracker.mu.
	older, newer *delivery // neighbours in order of arrival
	since        int64     // the arrival time, relative to tracker.start
	timed        bool      // the timeout is running
}

// deliveryState is the stage of a delivery's settlement.
type deliveryState uint8

const (
	stateInFlight deliveryState = iota // the runtime has it
	stateClaimed                       // a Settle call has it
	stateFinished                      // settled, released or revoked; it cannot be claimed again
)

func (d *delivery) isMinimal() bool { return d.extra != nil && d.extra.minimal }

// isCopied reports whether a copy of d is confirmed.
func (d *delivery) isCopied() bool {
	if d.extra == nil || d.extra.sent == nil {
		return false
	}
	answered, err := d.extra.sent.answer(0)
	return answered && err == nil
}

// As sets *target to the client library's Message if target is a pointer to one. Do not acknowledge
// that message directly; the handler's outcome settles it.
func (d *delivery) As(target any) bool {
	t, ok := target.(*client.Message)
	if ok {
		*t = d.native
	}
	return ok
}

// read fills in the embedded Delivery from m.
func (d *delivery) read(m client.Message, attempt int) {
	properties := m.Properties()
	d.native = m
	d.ID = identity(m, properties, d.from.target)
	d.Key = cmp.Or(m.Key(), m.OrderingKey())
	d.Body = m.Payload()
	d.Headers = userHeaders(properties)
	d.Attempt = attempt
	d.Snoozes = snoozesOf(properties, d.from.target)
	d.Published = published(m, properties, d.from.target)
	d.Expires = expires(properties, d.from.target)
	d.CorrelationID = properties[settle.HeaderCorrelationID]
	d.Type = properties[settle.HeaderType]
	d.ContentType = properties[settle.HeaderContentType]
	d.ContentEncoding = properties[settle.HeaderContentEncoding]
	d.ReplyTo = properties[settle.HeaderReplyTo]
	d.Native = d
}

// published returns when the message was first published. It uses the broker's clock if the broker
// adds timestamps, and otherwise the publisher's.
func published(m client.Message, properties map[string]string, mine copyTarget) time.Time {
	if mine.matches(properties) {
		if at, err := strconv.ParseInt(properties[PropertyPublished], 10, 64); err == nil {
			return time.UnixMilli(at)
		}
	}
	if t := m.BrokerPublishTime(); t != nil {
		return *t
	}
	return m.PublishTime()
}

// expires returns when a message expires. Another client's dead letter keeps the property, but does
// not expire.
func expires(properties map[string]string, mine copyTarget) time.Time {
	if properties[PropertyOriginID] != "" && !mine.matches(properties) {
		return time.Time{}
	}
	return backend.ReadExpiry(properties[settle.HeaderExpires])
}

// userHeaders returns the properties without those that describe only this delivery. A handler that
// publishes another message with the same headers must not forward those.
func userHeaders(properties map[string]string) settle.Headers {
	var all settle.Headers
	for name, value := range properties {
		if backend.IsProperty(name) || isReserved(name) {
			continue
		}
		if all == nil {
			all = make(settle.Headers, len(properties))
		}
		all[name] = value
	}
	return all
}

// identity returns the ID that the publisher set. Without one, it returns the original's Pulsar ID for
// a copy, and the message's own Pulsar ID otherwise.
func identity(m client.Message, properties map[string]string, mine copyTarget) string {
	if id := properties[PropertyID]; id != "" {
		return id
	}
	if isCopy(properties, mine) {
		return properties[PropertyOriginID]
	}
	return messageID(m.ID())
}
