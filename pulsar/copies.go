package pulsar

import (
	"math"
	"strconv"
	"strings"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/reason"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file makes the message that a counted retry or a dead letter publishes
// before the original is acknowledged, and reads what such a message carries.

// Names of the message properties that this package sets. Dead letters also carry
// [settle.HeaderDeadCause] and its related headers.
const (
	// PropertyID carries [settle.Message].ID, for which Pulsar has no field.
	PropertyID = "x-settle-id"
	// PropertyAttempts is the number of attempts made before a counted copy was published.
	PropertyAttempts = "x-settle-attempts"
	// PropertyFor addresses a counted copy or a redriven message to one subscription, in the form
	// "subscription@topic". It is ignored on any other topic.
	PropertyFor = "x-settle-for"
	// PropertyKey is "bytes" on a copy with a binary key, and "text" on a dead letter whose text
	// key looks like base64.
	PropertyKey = "x-settle-key"
	// PropertyPublished is the original publish time of a copy, in Unix milliseconds.
	PropertyPublished = "x-settle-published"
	// PropertyRealTopic and PropertyOriginID are the original topic and message ID of a copy. Other
	// Pulsar clients use the same names on their dead letters.
	PropertyRealTopic = "REAL_TOPIC"
	PropertyOriginID  = "ORIGIN_MESSAGE_ID"
)

// turnProperty is on a message of a Failover subscription from its arrival until Receive has it: see work.turns.
const turnProperty = clientlib.InternalPrefix + "turn"

// clean returns a message that carries d on: its body, keys, event time and
// properties, with where it comes from, and room for more properties.
func clean(d *delivery, room int) *client.ProducerMessage {
	m := d.native
	properties := make(map[string]string, len(m.Properties())+room)
	for name, value := range m.Properties() {
		if !ours(name) {
			properties[name] = value
		}
	}
	if !isCopy(m.Properties(), d.from.mark) && !d.isBare() {
		properties[PropertyRealTopic] = d.from.copies
		properties[PropertyOriginID] = messageID(m.ID())
		properties[PropertyPublished] = strconv.FormatInt(m.PublishTime().UnixMilli(), 10)
	}
	p := &client.ProducerMessage{
		Payload:     body(m.Payload()),
		Key:         m.Key(),
		OrderingKey: m.OrderingKey(),
		Properties:  properties,
	}
	if t := m.EventTime(); t.UnixMilli() > 0 {
		p.EventTime = t
	}
	return p
}

// body is a payload as it can be published. The library takes a message with an empty payload for
// corrupt when it receives it, and acknowledges it unseen; a null value is how such a message can be sent.
func body(payload []byte) []byte {
	if len(payload) == 0 {
		return nil
	}
	return payload
}

// mark is what tells the counted copies of a subscription and a topic.
type mark string

func markOf(subscription, topic string) mark { return mark(subscription + "@" + wholeTopic(topic)) }

// on reports whether the properties are those of a counted copy for us.
func (m mark) on(properties map[string]string) bool {
	return m != "" && properties[PropertyFor] == string(m)
}

// another reports whether they are those of another subscription's on the same
// topic. What carries the mark of another topic was published here by somebody
// who passed the properties on: it is a message like any other.
func (m mark) another(properties map[string]string) bool {
	on := properties[PropertyFor]
	if on == "" || on == string(m) {
		return false
	}
	return strings.HasSuffix(on, string(m[strings.LastIndex(string(m), "@"+persistent):]))
}

// isCopy reports whether what the properties tell of an origin is of this
// message, and not of one whose properties somebody passed on.
func isCopy(properties map[string]string, mine mark) bool {
	return properties[PropertyOriginID] != "" && (mine.on(properties) || properties[settle.HeaderDeadSource] != "")
}

// ours reports whether a property is for this package alone.
func ours(name string) bool {
	return name == PropertyAttempts || name == PropertyFor || name == PropertyKey || name == settle.HeaderSnoozes
}

// countsAsSnooze reports whether v adds one to Delivery.Snoozes.
func countsAsSnooze(v settle.Verdict) bool { return v.Action == settle.ActionSnooze && !v.Deferred }

// retryCopy is the copy that is d's next attempt.
func retryCopy(d *delivery) *client.ProducerMessage { return countedCopy(d, d.Attempt, d.Snoozes) }

// snoozeCopy is the copy that repeats d's attempt after a snooze.
func snoozeCopy(d *delivery) *client.ProducerMessage { return countedCopy(d, d.Attempt-1, d.Snoozes+1) }

// countedCopy is a copy for d's own subscription, with the given counts.
func countedCopy(d *delivery, attempts, snoozes int) *client.ProducerMessage {
	p := clean(d, 6)
	p.Properties[PropertyAttempts] = strconv.Itoa(min(attempts, math.MaxInt32))
	if snoozes > 0 {
		p.Properties[settle.HeaderSnoozes] = strconv.Itoa(min(snoozes, math.MaxInt32))
	}
	p.Properties[PropertyFor] = string(d.from.mark)
	if d.Expires.IsZero() {
		delete(p.Properties, settle.HeaderExpires)
	}
	p.DisableReplication = true // the other cluster's subscription has the original
	return p
}

// forgetDeath deletes what an earlier death has written, and when the message was to expire: a dead letter does not.
func forgetDeath(properties map[string]string) {
	for _, name := range []string{settle.HeaderDeadCause, settle.HeaderDeadAttempt, settle.HeaderDeadSource, settle.HeaderDeadAt, settle.HeaderExpires} {
		delete(properties, name)
	}
}

// deadCopy is the copy for the dead-letter topic. It carries no count: whoever
// consumes that topic, or the topic it is sent back to, begins at the first attempt.
func deadCopy(d *delivery, source string, cause error) *client.ProducerMessage {
	p := clean(d, 7)
	forgetDeath(p.Properties)
	if d.isBare() {
		return p
	}
	p.Properties[settle.HeaderDeadSource] = source
	p.Properties[settle.HeaderDeadAt] = strconv.FormatInt(time.Now().UnixMilli(), 10)
	p.Properties[settle.HeaderDeadAttempt] = strconv.Itoa(d.Attempt)
	if cause != nil {
		p.Properties[settle.HeaderDeadCause] = reason.Text(cause)
	}
	return p
}

// countOf returns how many attempts a message's properties tell of. What is no
// count is returned as odd and counts as none.
func countOf(properties map[string]string) (attempts int, odd string) {
	text, ok := properties[PropertyAttempts]
	if !ok {
		return 0, ""
	}
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0, text
	}
	return int(n), ""
}

// snoozesOf returns the snooze count of a counted copy. It is zero for any other message, and if the
// property is invalid.
func snoozesOf(properties map[string]string, mine mark) int {
	text, ok := properties[settle.HeaderSnoozes]
	if !ok || !mine.on(properties) {
		return 0
	}
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0
	}
	return int(n)
}

// messageID is a message's id as Pulsar's tools write it: ledger:entry:partition,
// and :index if several messages were published as one.
func messageID(id client.MessageID) string {
	var buf [64]byte
	b := strconv.AppendInt(buf[:0], id.LedgerID(), 10)
	b = append(b, ':')
	b = strconv.AppendInt(b, id.EntryID(), 10)
	b = append(b, ':')
	b = strconv.AppendInt(b, int64(id.PartitionIdx()), 10)
	if id.BatchSize() > 1 {
		b = append(b, ':')
		b = strconv.AppendInt(b, int64(id.BatchIdx()), 10)
	}
	return string(b)
}
