package pulsar

import (
	"math"
	"strconv"
	"strings"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// This file builds the copy that a counted retry or a dead letter publishes before the original is
// acknowledged, and reads the properties of such copies.

// Names of the message properties that this package sets. Dead letters also carry
// [settle.HeaderDeadCause] and its related headers.
const (
	// PropertyID carries [settle.Message].ID, for which Pulsar has no field.
	PropertyID = backend.PropertyID // "x-settle-id"
	// PropertyAttempts is the number of attempts made before a counted copy was published.
	PropertyAttempts = backend.PropertyAttempts // "x-settle-attempts"
	// PropertyFor addresses a counted copy or a redriven message to one subscription, in the form
	// "subscription@topic". It is ignored on any other topic.
	PropertyFor = backend.PropertyFor // "x-settle-for"
	// PropertyKey is "bytes" on a copy with a binary key, and "text" on a dead letter whose text
	// key looks like base64.
	PropertyKey = "x-settle-key"
	// PropertyPublished is the original publish time of a copy, in Unix milliseconds.
	PropertyPublished = backend.PropertyPublished // "x-settle-published"
	// PropertyRealTopic and PropertyOriginID are the original topic and message ID of a copy. Other
	// Pulsar clients use the same names on their dead letters.
	PropertyRealTopic = "REAL_TOPIC"
	PropertyOriginID  = "ORIGIN_MESSAGE_ID"
)

// redriveTopicProperty is the RetryTopic of the subscription that wrote a dead letter.
const redriveTopicProperty = "x-settle-redrive-topic"

// epochProperty carries the Failover epoch of a message from its arrival until Receive. See
// tracker.epochs.
const epochProperty = clientlib.InternalPrefix + "turn"

// baseCopy returns a message with the body, keys, event time, properties and origin of d. extra is the
// capacity to reserve for more properties.
func baseCopy(d *delivery, extra int) *client.ProducerMessage {
	m := d.native
	properties := make(map[string]string, len(m.Properties())+extra)
	for name, value := range m.Properties() {
		if !isReserved(name) {
			properties[name] = value
		}
	}
	if !isCopy(m.Properties(), d.from.target) && !d.isMinimal() {
		properties[PropertyRealTopic] = d.from.copyTopic
		properties[PropertyOriginID] = messageID(m.ID())
		properties[PropertyPublished] = strconv.FormatInt(m.PublishTime().UnixMilli(), 10)
	}
	p := &client.ProducerMessage{
		Payload:     nullIfEmpty(m.Payload()),
		Key:         m.Key(),
		OrderingKey: m.OrderingKey(),
		Properties:  properties,
	}
	if t := m.EventTime(); t.UnixMilli() > 0 {
		p.EventTime = t
	}
	return p
}

// nullIfEmpty replaces an empty payload with a null value. A consumer with a version of the library
// before v0.22.0 treats an empty payload as corrupt, and does not deliver it.
func nullIfEmpty(payload []byte) []byte {
	if len(payload) == 0 {
		return nil
	}
	return payload
}

// copyTarget is the value of PropertyFor: the subscription and topic that a counted copy is for.
type copyTarget string

func targetOf(subscription, topic string) copyTarget {
	return copyTarget(subscription + "@" + wholeTopic(topic))
}

// matches reports whether the properties belong to a counted copy for this target.
func (m copyTarget) matches(properties map[string]string) bool {
	return m != "" && properties[PropertyFor] == string(m)
}

// isForeign reports whether the properties belong to a copy for another subscription of the same
// topic. A message with the target of another topic is an ordinary message, whose publisher forwarded
// the properties.
func (m copyTarget) isForeign(properties map[string]string) bool {
	on := properties[PropertyFor]
	if on == "" || on == string(m) {
		return false
	}
	return strings.HasSuffix(on, string(m[strings.LastIndex(string(m), "@"+persistent):]))
}

// isCopy reports whether the origin properties describe this message, and were not just forwarded from
// another message.
func isCopy(properties map[string]string, mine copyTarget) bool {
	return properties[PropertyOriginID] != "" && (mine.matches(properties) || properties[settle.HeaderDeadSource] != "")
}

// isReserved reports whether a property is internal to this package.
func isReserved(name string) bool {
	switch name {
	case PropertyAttempts, PropertyFor, PropertyKey, settle.HeaderSnoozes, dueProperty, redriveTopicProperty:
		return true
	}
	return false
}

// countsAsSnooze reports whether v adds one to Delivery.Snoozes.
func countsAsSnooze(v settle.Verdict) bool { return v.Action == settle.ActionSnooze && !v.Deferred }

// retryCopy returns the copy for d's next attempt.
func retryCopy(d *delivery) *client.ProducerMessage { return countedCopy(d, d.Attempt, d.Snoozes) }

// snoozeCopy returns the copy that repeats d's attempt after a snooze.
func snoozeCopy(d *delivery) *client.ProducerMessage { return countedCopy(d, d.Attempt-1, d.Snoozes+1) }

// countedCopy returns a copy for d's own subscription, with the given counts.
func countedCopy(d *delivery, attempts, snoozes int) *client.ProducerMessage {
	p := baseCopy(d, 6)
	p.Properties[PropertyAttempts] = strconv.Itoa(min(attempts, math.MaxInt32))
	if snoozes > 0 {
		p.Properties[settle.HeaderSnoozes] = strconv.Itoa(min(snoozes, math.MaxInt32))
	}
	p.Properties[PropertyFor] = string(d.from.target)
	if d.Expires.IsZero() {
		delete(p.Properties, settle.HeaderExpires)
	}
	p.DisableReplication = true // the other cluster's subscription has the original
	return p
}

// stripDeadProperties deletes the properties of an earlier dead-lettering. It also deletes the expiry
// time, because a dead letter does not expire.
func stripDeadProperties(properties map[string]string) {
	for _, name := range []string{settle.HeaderDeadCause, settle.HeaderDeadAttempt, settle.HeaderDeadSource, settle.HeaderDeadAt, settle.HeaderExpires} {
		delete(properties, name)
	}
}

// deadCopy returns the copy for the dead-letter topic. It carries no attempt count, so consuming or
// redriving the dead letter starts at the first attempt.
func deadCopy(d *delivery, source string, cause error) *client.ProducerMessage {
	p := baseCopy(d, 7)
	stripDeadProperties(p.Properties)
	if d.isMinimal() {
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

// attemptsOf returns the attempt count in the properties. An invalid value counts as zero and is
// returned as invalid.
func attemptsOf(properties map[string]string) (attempts int, invalid string) {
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
func snoozesOf(properties map[string]string, mine copyTarget) int {
	text, ok := properties[settle.HeaderSnoozes]
	if !ok || !mine.matches(properties) {
		return 0
	}
	n, err := strconv.ParseUint(text, 10, 31)
	if err != nil {
		return 0
	}
	return int(n)
}

// messageID formats an ID as Pulsar's tools do: ledger:entry:partition, followed by :index for a
// message in a batch.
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
