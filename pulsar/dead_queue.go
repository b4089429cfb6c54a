package pulsar

import (
	"fmt"
	"strconv"
	"strings"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file converts messages of a dead-letter topic to deadletter.Letter and builds the copies for a
// redrive. It also reads the dead letters of other clients, which record only their origin.

// DeadLetters returns the dead-letter queue (DLQ) on a topic, for use with package deadletter. The
// dead letters are the unacknowledged messages of the named subscription. That is
// [Subscription].DeadLetterSubscription, which defaults to the name of the original subscription.
//
// Listing consumes the dead letters without acknowledging them. It has these limits:
//
//   - A listing starts with the oldest message, partition by partition, so a late page costs as much
//     as all earlier pages. One pass can skip at most maxUnackedMessagesPerSubscription (200,000)
//     dead letters.
//   - A listing fetches one message at a time, to bound memory. If the first 128 are all 64 KiB or
//     less, it prefetches the rest, as a redrive or a delete does.
//   - settle subscribes as Shared, or with another type if subscriptionTypesEnabled forbids Shared. A
//     listing skips messages that another consumer holds, and unreadable ones, with a warning. A
//     consumer of another type is an error.
//   - If the dead letters include chunked messages, a redrive or a delete cannot tell whether another
//     consumer holds some.
//   - Partitions that lack the subscription are skipped. Copies that are addressed to another
//     subscription are not dead letters, and are acknowledged unless AllowLive is set.
//   - Dead letters of other clients have no cause or attempt count. They are redriven to all
//     subscriptions of REAL_TOPIC.
//   - A redrive or a delete returns an error if it could not examine every dead letter, for example
//     because another consumer holds some. Its result counts the ones that it changed.
func (b *Broker) DeadLetters(topic, subscription string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{broker: b, topic: topic, subscription: subscription}, topic)
}

// DeadLetters returns the dead-letter queue on the named topic. It implements [deadletter.Source].
// With RetryTopic, it redrives this subscription's dead letters there, even those that are older than
// the setting.
func (s *Subscription) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(s.deadLetters(name), name)
}

func (s *Subscription) deadLetters(name string) *deadLetters {
	q := &deadLetters{broker: s.Broker, topic: name, subscription: s.deadLetterSubscription()}
	if set := (&settings{Subscription: s}); s.RetryTopic != "" && set.check() == nil { // Open reports invalid settings
		q.owner = set
	}
	return q
}

var _ deadletter.Source = (*Subscription)(nil)

// deadLetters implements deadletter.Queue for the unacknowledged messages of one subscription. It
// holds no state between calls.
type deadLetters struct {
	broker              *Broker
	topic, subscription string
	owner               *settings // the subscription that returned the queue, if it has a retry topic
}

// Name implements [deadletter.Queue].
func (q *deadLetters) Name() string {
	return (&Subscription{Topic: q.topic, SubscriptionName: q.subscription}).Name()
}

// routingProperties record where a message has been, and are not part of the message itself. Other
// clients write all except PropertyPublished on dead letters and retries; some are counters.
var routingProperties = []string{
	PropertyRealTopic, PropertyOriginID, PropertyPublished, "RECONSUMETIMES", "DELAY_TIME", "RETRY_TOPIC", "REAL_SUBSCRIPTION", "ORIGIN_MESSAGE_IDY_TIME",
}

// readLetter converts d to a Letter, without setting its ID.
func readLetter(d *delivery) *deadletter.Letter {
	properties := d.native.Properties()
	headers := d.Headers.Clone()
	for _, name := range routingProperties {
		delete(headers, name)
	}
	l := deadletter.Read(settle.Message{
		ID: d.ID, Key: d.Key, Headers: headers, Body: d.Body, CorrelationID: d.CorrelationID, Type: d.Type, ContentType: d.ContentType,
		ContentEncoding: d.ContentEncoding, ReplyTo: d.ReplyTo,
	})
	if properties[PropertyID] == "" && properties[PropertyOriginID] != "" {
		l.Message.ID = properties[PropertyOriginID]
	}
	if l.At.IsZero() {
		l.At = d.Published // when the copy was published
	}
	// Other clients mark a dead letter only with its origin. A counted retry and a redriven message name
	// their origin too, but are live.
	if name, reason := fullName(properties[PropertyRealTopic]); reason == "" && !(l.Live && d.from.target.matches(properties)) {
		l.Live = false
		l.To = name
		if l.Source == "" { // other clients always name the partition
			l.To = wholeTopic(name)
		}
	}
	return l
}

// redriveCopy returns the message that a redrive publishes. If only is set, the message is a counted
// copy without a count, which this package skips on other subscriptions.
func redriveCopy(d *delivery, l *deadletter.Letter, only copyTarget) *client.ProducerMessage {
	p := baseCopy(d, 6)
	stripDeadProperties(p.Properties)
	for _, name := range routingProperties {
		delete(p.Properties, name)
	}
	if only == "" {
		p.Properties[PropertyID] = l.Message.ID
		return p
	}
	for _, name := range []string{PropertyRealTopic, PropertyOriginID, PropertyPublished} {
		if value, ok := d.native.Properties()[name]; ok {
			p.Properties[name] = value
		}
	}
	p.Properties[PropertyFor] = string(only)
	p.DisableReplication = true // the other cluster's subscription has the original
	return p
}

// subscriptionOf extracts the subscription from a source name. It returns "" if the source is not a
// Pulsar subscription.
func subscriptionOf(source string) string {
	rest, ok := strings.CutPrefix(source, subscriptionPrefix)
	if !ok {
		return ""
	}
	quoted, _ := strconv.QuotedPrefix(rest)
	name, _ := strconv.Unquote(quoted)
	return name
}

// letterID identifies a dead letter by its storage position. Dead letters are listed in the order of
// their IDs, one partition after another.
type letterID struct {
	part  int // the partition number; 0 on a non-partitioned topic
	entry entryID
	index int // the batch index; -1 outside a batch
}

func (id letterID) String() string {
	text := fmt.Sprintf("%d:%d:%d", id.entry.ledger, id.entry.entry, id.part)
	if id.index >= 0 {
		text += fmt.Sprint(":", id.index)
	}
	return text
}

// parseLetterID is the inverse of letterID.String.
func parseLetterID(text string) (id letterID, ok bool) {
	id.index = -1
	var rest string
	n, _ := fmt.Sscanf(text, "%d:%d:%d%s", &id.entry.ledger, &id.entry.entry, &id.part, &rest)
	if n == 4 {
		_, _ = fmt.Sscanf(rest, ":%d", &id.index)
	}
	return id, n >= 3 && id.String() == text
}

func (id letterID) before(other letterID) bool {
	switch {
	case id.part != other.part:
		return id.part < other.part
	case id.entry != other.entry:
		return id.entry.before(other.entry)
	}
	return id.index < other.index
}

func letterIDOf(part int, id client.MessageID) letterID {
	at := letterID{part: part, entry: entryOf(id), index: -1}
	if id.BatchSize() > 1 {
		at.index = int(id.BatchIdx())
	}
	return at
}

// CanEdit implements [deadletter.Editor].
func (*deadLetters) CanEdit() bool { return true }
