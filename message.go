package settle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/format/jsonvalue"
)

// Message is the input of a [Publisher]. All fields are optional. A publisher returns a permanent
// error for a field that its backend cannot carry. See docs/messages.md for the support per
// backend.
type Message struct {
	// ID identifies the message in logs and to consumers. It is the message-id on RabbitMQ and a
	// property on Pulsar. Kafka and a queue table that generates row ids store it as a header. There
	// it differs from the row id that Cancel and Get take.
	ID string
	// To is the destination: a routing key, a topic, or a group in a queue table. If it is empty,
	// the publisher's own destination is used.
	To string
	// Key groups messages whose order matters. It is the message key on Kafka and Pulsar, and the
	// Key column of a queue table.
	Key string
	// Body is the payload. The publisher does not retain it after Publish returns.
	Body []byte
	// Headers are the message's metadata. String values work on every backend. A value may nest at
	// most 30 lists or maps, and a message may have at most 8,000 values, counting list items and
	// map entries.
	Headers Headers
	// Delay makes this a delayed job: consumers do not receive it until this time has passed.
	Delay time.Duration
	// Expires is the time to live (TTL), counted from publishing. It must be longer than Delay. An
	// expired message, or a retry of it, is dropped with [ErrExpired] instead of reaching a
	// handler, and frees its unique key. Dead letters, redriven messages and jobs that have stored a
	// durable step do not expire. Zero means no expiry.
	Expires time.Duration
	// Priority orders messages, highest first. A destination without priorities rejects or ignores
	// it, as its package documents.
	Priority int
	// CorrelationID links the message to another, such as the request that it answers.
	CorrelationID string
	// Type is the message type or job type, such as "order.created".
	Type string
	// ContentType is the MIME type of Body, such as "application/json".
	ContentType string
	// Unique deduplicates messages by key. Queue tables and the outbox support it; other publishers
	// reject it.
	Unique Unique
	// ContentEncoding names the encoding that was applied to Body, such as "gzip". The publisher
	// does not encode Body. [JSON] decodes gzip and deflate.
	ContentEncoding string
	// ReplyTo names the destination for a reply. settle only carries it to the consumer.
	ReplyTo string
}

// Unique describes a unique job: a key that only one message in a queue can hold at a time.
// Publishing another message with that key succeeds without enqueuing it.
type Unique struct {
	// Key is the deduplication key, compared within one queue. Empty means no deduplication.
	Key string
	// For is how long the key is held after publishing, whatever happens to the message. If it is
	// zero, Scope applies. Keys with and without For do not conflict.
	For time.Duration
	// Tell makes Publish return [ErrDuplicate] for a duplicate.
	Tell bool
	// Scope selects how long the key is held. The scope of the message being published decides
	// whether it is a duplicate. Only the default scope allows For.
	Scope UniqueScope
	// Replace debounces: a duplicate replaces the message that is waiting with its key, including
	// the body, headers, type and priority. The new Delay applies unless that message is already due.
	//
	// A message in flight is never replaced. The duplicate becomes a new message, which starts after
	// that delivery has ended, and the superseded message is not delivered again. Replace therefore
	// implies UniqueWhileWaiting. It excludes Tell. A job that has finished a durable step or begun a
	// sleep is neither replaced nor dropped: the duplicate starts after that job has finished.
	Replace bool
	// MaxWait limits how long replacements postpone a message: it is due at most MaxWait after its
	// first version was published. MaxWait needs Replace, and must not be less than Message.Delay.
	// Zero means no limit.
	MaxWait time.Duration
}

// UniqueScope selects how long a message holds its unique key.
type UniqueScope uint8

const (
	// UniqueUntilDone holds the key while the message is waiting, running or between retries. The key
	// is freed when the message completes or is dead-lettered. This is the default.
	UniqueUntilDone UniqueScope = iota
	// UniqueWhileWaiting holds the key only while the message waits. A duplicate that is published
	// during a run becomes a new message, so a change that the run has missed is not lost. The
	// two messages may run concurrently, and the earlier one still retries if it fails.
	//
	// Queue tables support it, except with a row lock. The outbox rejects it.
	UniqueWhileWaiting
	// UniqueWhileKept holds the key for as long as the message's row exists, also after the message has
	// completed, or was cancelled or dead-lettered. The key is free once the row is deleted. Such keys do
	// not conflict with those of other scopes.
	//
	// Queue tables support it, except with a dead-letter table. The outbox rejects it.
	UniqueWhileKept
)

// Headers that settle adds to a dead letter that it copies. A queue table stores the cause in its
// Cause column instead. A message that RabbitMQ dead-letters itself, after crashes exceed the
// delivery limit of a quorum queue, has none of them (see rabbit.Deaths).
const (
	HeaderDeadCause   = "x-settle-cause"   // the text of the outcome's cause
	HeaderDeadAttempt = "x-settle-attempt" // the number of the last attempt
	HeaderDeadSource  = "x-settle-source"  // the Name of the original source
	HeaderDeadAt      = "x-settle-dead-at" // when it was dead-lettered, in Unix milliseconds
)

// HeaderSnoozes carries Delivery.Snoozes in the copy of a snoozed message on a broker.
const HeaderSnoozes = "x-settle-snoozes"

// Headers that carry a field of a [Message] on backends that have no such field: as properties on
// Pulsar, as record headers on Kafka, and in the Headers column of a queue table. A [Delivery] has
// these values in its own fields, not in its Headers.
const (
	HeaderCorrelationID   = "x-settle-correlation-id"
	HeaderType            = "x-settle-type"
	HeaderContentType     = "x-settle-content-type"
	HeaderContentEncoding = "x-settle-content-encoding"
	HeaderReplyTo         = "x-settle-reply-to"
	HeaderExpires         = "x-settle-expires" // the expiry in Unix milliseconds; also on RabbitMQ
)

// Publisher enqueues messages. Publish returns nil when every message is confirmed or committed, or
// is a duplicate of one that is. If only some messages fail, it returns a [*PublishError] that
// lists them. Any other error applies to all messages.
//
// An error marked by [Permanent] will recur for the same message; other errors may be temporary. A
// message may have arrived despite an error, so publishing it again can cause a duplicate but not a
// loss.
//
// Publish is safe for concurrent use.
type Publisher interface {
	Publish(ctx context.Context, msgs ...Message) error
}

// PublishJSON publishes m with the JSON encoding of v as its body. ContentType defaults to
// application/json. It returns a permanent error if v cannot be encoded, or if JSON would omit a part
// of it, such as an unexported field that is set and not tagged `json:"-"`. [JSON] creates the matching handler.
func PublishJSON(ctx context.Context, to Publisher, v any, m Message) error {
	body, err := jsonvalue.MarshalOneWay(v)
	if err != nil {
		return Permanent(fmt.Errorf("settle: cannot encode %T as JSON: %w", v, err))
	}
	m.Body = body
	m.ContentType = cmp.Or(m.ContentType, "application/json")
	return to.Publish(ctx, m)
}

// PublishError lists the messages of one Publish call that are not known to have arrived.
type PublishError struct {
	Failed []FailedMessage // sorted by Index
	Total  int             // the number of messages in the call
}

// FailedMessage is a message that is not known to have arrived or, if Err is [ErrDuplicate], a
// duplicate.
type FailedMessage struct {
	Index int // the position in the call's messages
	Err   error
}

func (e *PublishError) Error() string {
	if len(e.Failed) == 0 {
		return fmt.Sprintf("settle: all %d messages were published", e.Total)
	}
	first := e.Failed[0]
	result := "were not published"
	if errors.Is(e, ErrUnconfirmed) {
		result = "may not have been published"
	}
	return fmt.Sprintf("settle: %d of %d messages %s; message %d: %v", len(e.Failed), e.Total, result, first.Index, first.Err)
}

// Unwrap returns the error of each failed message, for errors.Is and errors.As.
func (e *PublishError) Unwrap() []error {
	errs := make([]error, len(e.Failed))
	for i, f := range e.Failed {
		errs[i] = f.Err
	}
	return errs
}

// PublishErrors returns one error for each of the total messages of a Publish call that returned
// err. The element is nil for each message that was published.
func PublishErrors(err error, total int) []error {
	errs := make([]error, total)
	var p *PublishError
	switch {
	case err == nil:
	case errors.As(err, &p):
		for _, f := range p.Failed {
			if f.Index >= 0 && f.Index < total {
				errs[f.Index] = f.Err
			}
		}
	default:
		for i := range errs {
			errs[i] = err
		}
	}
	return errs
}
