package pulsar

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
)

// encoder converts the messages of one call to the client library's form.
type encoder struct {
	defaultTopic string
	now          time.Time
	short, full  string // the names of the last valid topic
}

// fullName is like the function fullName, but parses a repeated topic only once.
func (e *encoder) fullName(topic string) (name, reason string) {
	if topic != "" && topic == e.short {
		return e.full, ""
	}
	if name, reason = fullName(topic); reason == "" {
		e.short = topic
		e.full = name
	}
	return name, reason
}

// encode validates m, stores it in out and returns the full name of its topic.
func (e *encoder) encode(out *client.ProducerMessage, m *Message) (string, error) {
	topic, reason := e.fullName(cmp.Or(m.To, e.defaultTopic))
	switch {
	case reason != "" && m.To == "" && e.defaultTopic == "":
		return "", errors.New("pulsar: no destination topic; set Message.To or Publisher.Topic")
	case reason != "":
		return "", fmt.Errorf("pulsar: invalid topic %q: %s", cmp.Or(m.To, e.defaultTopic), reason)
	case m.Unique.Key != "":
		return "", fmt.Errorf("pulsar: Message.Unique (key %q) is not supported; publish through an outbox, or remove the key", m.Unique.Key)
	case m.Priority != 0:
		return "", fmt.Errorf("pulsar: Message.Priority (%d) is not supported; remove it", m.Priority)
	case m.Delay < 0:
		return "", fmt.Errorf("pulsar: Message.Delay %v is negative", m.Delay)
	case m.Delay > 0 && !m.DeliverAt.IsZero():
		return "", errors.New("pulsar: both Delay and DeliverAt are set; remove one")
	case m.delay(e.now) > maxDelay:
		return "", fmt.Errorf("pulsar: the Delay or DeliverAt (%v from now) exceeds 100 years; use a shorter one", m.delay(e.now))
	}
	if err := m.checkLifetime(e.now); err != nil {
		return "", err
	}
	properties, err := toProperties(m.Headers)
	if err != nil {
		return "", err
	}
	for _, f := range backend.Properties(&m.Message, e.now) {
		if f.Value == "" {
			continue
		}
		if properties == nil {
			properties = make(map[string]string, 1)
		}
		properties[f.Name] = f.Value
	}
	if delay := m.delay(e.now); delay > 0 {
		if properties == nil {
			properties = make(map[string]string, 1)
		}
		properties[dueProperty] = formatDue(e.now.Add(delay))
	}
	*out = client.ProducerMessage{
		Payload: nullIfEmpty(bytes.Clone(m.Body)), Key: m.Key, OrderingKey: m.OrderingKey, Properties: properties,
		EventTime: m.EventTime, DeliverAfter: m.Delay, DeliverAt: m.DeliverAt,
	}
	return topic, nil
}

// delay returns the time from now until the message is due, which Delay or DeliverAt sets.
func (m *Message) delay(now time.Time) time.Duration {
	if m.DeliverAt.IsZero() {
		return m.Delay
	}
	return m.DeliverAt.Sub(now)
}

// checkLifetime validates Expires against the delay.
func (m *Message) checkLifetime(now time.Time) error {
	plain := m.Message
	plain.Delay = m.delay(now)
	if err := backend.CheckLifetime(&plain); err != nil {
		return fmt.Errorf("pulsar: %w", err)
	}
	return nil
}

// toProperties converts headers to properties. Strings and bytes are unchanged; numbers and booleans
// use Go's formatting.
func toProperties(all settle.Headers) (map[string]string, error) {
	if len(all) == 0 {
		return nil, nil
	}
	if err := headers.Check(all); err != nil {
		return nil, fmt.Errorf("pulsar: %w", err)
	}
	properties := make(map[string]string, len(all))
	for name, value := range all {
		switch name {
		case settle.HeaderExpires, settle.HeaderSnoozes, dueProperty, redriveTopicProperty, PropertyRealTopic, PropertyOriginID, PropertyPublished:
			// These were forwarded from another message.
			continue
		}
		if isReserved(name) || strings.HasPrefix(name, clientlib.InternalPrefix) {
			return nil, fmt.Errorf("pulsar: header %q is reserved; remove it", name)
		}
		text, ok := backend.PropertyText(value)
		if !ok {
			return nil, fmt.Errorf("pulsar: header %q has the unsupported type %s; Pulsar properties are strings, so convert it", name, strings.TrimPrefix(fmt.Sprintf("%T", value), "*"))
		}
		properties[name] = text
	}
	return properties, nil
}
