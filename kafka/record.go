package kafka

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/format/headers"
)

// Names of the record headers that this package sets. They do not appear in Delivery.Headers. Dead
// letters also carry [settle.HeaderDeadCause] and its related headers.
const (
	// HeaderID carries [settle.Message].ID, for which Kafka has no field. It is ignored on a record
	// that has inherited the headers of a message with another key, body or type.
	HeaderID = backend.PropertyID
	// HeaderFor addresses a copy to one consumer group, in the form "group@topic". Other groups on
	// that topic skip the record.
	HeaderFor = backend.PropertyFor
	// HeaderAttempts is the number of attempts that failed before a retry copy was published.
	HeaderAttempts = backend.PropertyAttempts
	// HeaderDue is when a retry copy may be delivered, in Unix milliseconds.
	HeaderDue = "x-settle-due"
	// HeaderPublished is the timestamp of a copy's original record, in Unix milliseconds.
	HeaderPublished = backend.PropertyPublished
	// HeaderTopic, HeaderPartition and HeaderOffset are the position of a copy's original record.
	HeaderTopic     = "x-settle-topic"
	HeaderPartition = "x-settle-partition"
	HeaderOffset    = "x-settle-offset"
)

// headerRedriveTopic is the RedriveTopic of the subscription that wrote a dead letter.
const headerRedriveTopic = "x-settle-redrive-topic"

// HeaderValues is the value in Delivery.Headers of a key that occurs more than once in a record, in
// the record's order. [settle.Headers.Get] returns the last value, as Java's lastHeader does.
// Publishing a HeaderValues or a []string repeats the key.
type HeaderValues []string

// String returns the last value.
func (v HeaderValues) String() string {
	if len(v) == 0 {
		return ""
	}
	return v[len(v)-1]
}

// isCopyHeader reports whether a header describes one copy of a message, and so must not be forwarded.
func isCopyHeader(name string) bool {
	switch name {
	case HeaderFor, HeaderAttempts, HeaderDue, HeaderPublished, HeaderTopic, HeaderPartition, HeaderOffset,
		headerRedriveTopic, headerSources, backend.CrashHeader, settle.HeaderSnoozes:
		return true
	}
	return false
}

// lastHeader returns the last value of a header, or "".
func lastHeader(r *kgo.Record, name string) string { return string(lastValue(r.Headers, name)) }

func lastValue(headers []kgo.RecordHeader, name string) []byte {
	for i := len(headers) - 1; i >= 0; i-- {
		if headers[i].Key == name {
			return headers[i].Value
		}
	}
	return nil
}

// readRecord fills the message fields of a new Delivery from r. It leaves ID empty if the publisher
// set none for this record. Body is r.Value, which is nil for a tombstone.
func readRecord(d *settle.Delivery, r *kgo.Record) {
	d.Key = string(r.Key)
	d.Body = r.Value
	d.Published = r.Timestamp
	if r.Timestamp.UnixMilli() < 0 { // the producer set no timestamp
		d.Published = time.Time{}
	}
	for _, h := range r.Headers {
		if backend.IsProperty(h.Key) {
			backend.SetProperty(d, h.Key, string(h.Value))
			continue
		}
		if isCopyHeader(h.Key) || h.Key == headerIDChecksum {
			continue
		}
		if d.Headers == nil {
			d.Headers = make(settle.Headers)
		}
		earlier, repeated := d.Headers[h.Key]
		values, listed := earlier.(HeaderValues)
		switch {
		case listed:
			d.Headers[h.Key] = append(values, string(h.Value))
		case repeated:
			d.Headers[h.Key] = HeaderValues{d.Headers.Get(h.Key), string(h.Value)}
		case h.Value == nil:
			d.Headers[h.Key] = nil
		default:
			d.Headers[h.Key] = string(h.Value)
		}
	}
	if hasInheritedID(r) {
		d.ID = ""
	}
}

// messageOf returns the fields that readRecord has filled.
func messageOf(d *settle.Delivery) settle.Message {
	return settle.Message{
		ID: d.ID, Key: d.Key, Headers: d.Headers, Body: d.Body, CorrelationID: d.CorrelationID, Type: d.Type,
		ContentType: d.ContentType, ContentEncoding: d.ContentEncoding, ReplyTo: d.ReplyTo,
	}
}

// recordWriter builds the records of one Publish call. A record shares no memory with its message,
// because the client library may keep it after Publish has returned. The copies are cut from a few
// large allocations.
type recordWriter struct {
	now     time.Time
	left    int    // messages that remain to be written
	topic   string // the last valid one
	bytes   []byte
	headers []kgo.RecordHeader
}

// copyOf returns a copy of data that is not nil.
func copyOf[T string | []byte](w *recordWriter, data T) []byte {
	if w.bytes == nil || len(data) > cap(w.bytes)-len(w.bytes) {
		expected := min((len(data)+64)*w.left, 64<<10)
		doubled := min(2*cap(w.bytes), maxPooledBytes) // so that a reused writer soon has space for a whole call
		w.bytes = make([]byte, 0, max(len(data), expected, doubled))
	}
	w.bytes = append(w.bytes, data...)
	return slices.Clip(w.bytes[len(w.bytes)-len(data):])
}

// write validates m and fills a new record for topic from it.
func (w *recordWriter) write(r *kgo.Record, m *settle.Message, topic string) error {
	switch {
	case topic == "":
		return errors.New("no destination topic; set Message.To or Publisher.Topic")
	case m.Unique.Key != "":
		return errors.New("Message.Unique is not supported; publish through an outbox, or remove the key")
	case m.Priority != 0:
		return fmt.Errorf("Message.Priority (%d) is not supported; remove it", m.Priority)
	case m.Delay != 0:
		return fmt.Errorf("Message.Delay (%v) is not supported; publish through an outbox, or remove it", m.Delay)
	}
	if topic != w.topic {
		if reason := checkTopicName(topic); reason != "" {
			return errors.New(reason)
		}
		w.topic = topic
	}
	if err := backend.CheckLifetime(m); err != nil {
		return err
	}
	r.Topic = topic
	r.Timestamp = w.now
	if m.Body != nil {
		r.Value = copyOf(w, m.Body)
	}
	if m.Key != "" { // an empty key would put all such records into one partition
		r.Key = copyOf(w, m.Key)
	}
	first := len(w.headers)
	if len(m.Headers) > 0 {
		if err := w.addUserHeaders(m.Headers); err != nil {
			return err
		}
	}
	fields := backend.Properties(m, w.now)
	for i := range fields {
		if f := &fields[i]; f.Value != "" { // it follows a header of the same name, and so overrides it
			w.headers = append(w.headers, kgo.RecordHeader{Key: f.Name, Value: copyOf(w, f.Value)})
		}
	}
	if own := w.headers[first:]; len(lastValue(own, HeaderID)) > 0 {
		sum := idChecksum(own, r.Key, r.Value)
		w.headers = append(w.headers, kgo.RecordHeader{Key: headerIDChecksum, Value: copyOf(w, sum[:])})
	}
	r.Headers = slices.Clip(w.headers[first:])
	w.left--
	if cap(w.headers)-len(w.headers) < len(r.Headers) { // the next message is probably alike
		w.headers = slices.Grow(w.headers, min(len(r.Headers)*w.left, maxPooledItems))
	}
	return nil
}

// addUserHeaders validates and adds Message.Headers.
func (w *recordWriter) addUserHeaders(all settle.Headers) error {
	if err := headers.Check(all); err != nil {
		return err
	}
	for name, value := range all {
		if isCopyHeader(name) || name == settle.HeaderExpires || name == headerIDChecksum { // forwarded from another message
			continue
		}
		if !w.addHeader(name, value) {
			return fmt.Errorf("header %.100q has the unsupported type %T; Kafka headers are bytes, so convert it", name, value)
		}
	}
	return nil
}

// addHeader adds one header, or one for each item of a list. It reports whether the type of value is
// supported.
func (w *recordWriter) addHeader(name string, value any) bool {
	switch v := value.(type) {
	case nil:
		w.headers = append(w.headers, kgo.RecordHeader{Key: name})
		return true
	case HeaderValues:
		return addHeaders(w, name, v)
	case []string:
		return addHeaders(w, name, v)
	case []any: // a list that an outbox stored as JSON
		return addHeaders(w, name, v)
	}
	text, ok := backend.PropertyText(value)
	w.headers = append(w.headers, kgo.RecordHeader{Key: name, Value: copyOf(w, text)})
	return ok
}

func addHeaders[T any](w *recordWriter, name string, values []T) bool {
	return !slices.ContainsFunc(values, func(value T) bool { return !w.addHeader(name, value) })
}

// targetOf returns the value of HeaderFor that addresses a group's subscription to a topic.
func targetOf(group, topic string) string { return group + "@" + topic }
