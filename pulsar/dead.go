package pulsar

import (
	"fmt"
	"strconv"
	"strings"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// This file reads a message of a dead-letter topic as a letter, and makes the copy that goes back. Other clients' dead letters
// are read too: they say where they come from, and nothing else.

// DeadLetters returns the dead-letter queue (DLQ) on a topic, for use with package deadletter. The
// dead letters are the unacknowledged messages of the named subscription. That is
// [Subscription].DeadLetterSubscription, which defaults to the name of the original subscription.
func (b *Broker) DeadLetters(topic, subscription string) deadletter.Queue {
	return deadletter.Guard(&deadLetters{broker: b, topic: topic, subscription: subscription}, topic)
}

// DeadLetters returns the dead-letter queue on the named topic. It implements [deadletter.Source].
func (s *Subscription) DeadLetters(name string) deadletter.Queue {
	return deadletter.Guard(s.deadLetters(name), name)
}

func (s *Subscription) deadLetters(name string) *deadLetters {
	return &deadLetters{broker: s.Broker, topic: name, subscription: s.keeper()}
}

var _ deadletter.Source = (*Subscription)(nil)

// deadLetters are what a subscription has not acknowledged on a topic.
type deadLetters struct {
	broker              *Broker
	topic, subscription string
}

// Name implements [deadletter.Queue].
func (q *deadLetters) Name() string {
	return (&Subscription{Topic: q.topic, SubscriptionName: q.subscription}).Name()
}

// travelProperties tell where a message has been, and are not its own. Other clients write all but PropertyPublished on dead letters and
// on retries; some of them count.
var travelProperties = []string{
	PropertyRealTopic, PropertyOriginID, PropertyPublished, "RECONSUMETIMES", "DELAY_TIME", "RETRY_TOPIC", "REAL_SUBSCRIPTION", "ORIGIN_MESSAGE_IDY_TIME",
}

// read returns d as a letter, without its ID.
func read(d *delivery) *deadletter.Letter {
	properties := d.native.Properties()
	headers := d.Headers.Clone()
	for _, name := range travelProperties {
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
		l.At = d.Published // of the copy
	}
	// Other clients mark a dead letter only with its origin. A counted retry and a redriven message name
	// their origin too, but are live.
	if name, reason := fullName(properties[PropertyRealTopic]); reason == "" && !(l.Live && d.from.mark.on(properties)) {
		l.Live = false
		if l.To = name; l.Source == "" { // another client's, which names the partition whatever was consumed
			l.To = wholeTopic(name)
		}
	}
	return l
}

// backCopy is the message that goes back. One for a subscription alone is a counted copy that counts nothing: others of this
// package skip it.
func backCopy(d *delivery, l *deadletter.Letter, alone mark) *client.ProducerMessage {
	p := clean(d, 6)
	forgetDeath(p.Properties)
	for _, name := range travelProperties {
		delete(p.Properties, name)
	}
	if alone == "" {
		p.Properties[PropertyID] = l.Message.ID
		return p
	}
	for _, name := range []string{PropertyRealTopic, PropertyOriginID, PropertyPublished} {
		if value, ok := d.native.Properties()[name]; ok {
			p.Properties[name] = value
		}
	}
	p.Properties[PropertyFor] = string(alone)
	p.DisableReplication = true // the other cluster's subscription has the original
	return p
}

// subscriptionOf is the subscription in the Name of a source; empty if it is none of this package.
func subscriptionOf(source string) string {
	rest, ok := strings.CutPrefix(source, subscriptionPrefix)
	if !ok {
		return ""
	}
	quoted, _ := strconv.QuotedPrefix(rest)
	name, _ := strconv.Unquote(quoted)
	return name
}

// letterID names a letter by where it is stored. Its order is the one in which letters are shown: partition after partition.
type letterID struct {
	part  int // the number of the partition; 0 if there are none
	entry entryID
	index int // in a batch; -1: it is in none
}

func (id letterID) String() string {
	text := fmt.Sprintf("%d:%d:%d", id.entry.ledger, id.entry.entry, id.part)
	if id.index >= 0 {
		text += fmt.Sprint(":", id.index)
	}
	return text
}

// parseLetterID reads what String wrote.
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
