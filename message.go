package settle

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"
)

// Message is what a [Publisher] takes. Only Body is needed; a publisher refuses
// with a permanent error what its broker cannot carry.
type Message struct {
	// ID identifies the message to its consumers: message-id on RabbitMQ, a
	// property on Pulsar; if the broker makes its own identity, a header.
	ID string
	// To is where the message goes: a routing key, a topic, a group. Empty means
	// the publisher's own destination.
	To string
	// Key groups messages whose order matters: the message key on Pulsar, the
	// column with the Key role in a queue table.
	Key string
	// Body is the payload. The publisher does not keep it after it returns.
	Body []byte
	// Headers travel with the message. Text values travel everywhere.
	Headers Headers
	// Delay keeps the message from consumers for this long. Zero: none.
	Delay time.Duration
	// Expires is how long the message is of use, counted from its publishing; it has to outlast Delay. Once that is over no
	// handler begins with it, nor with a retry of it: it is dropped with [ErrExpired]. Zero: it never expires.
	// A dead letter does not expire, and neither does one that is sent back. docs/messages.md has the rest.
	Expires time.Duration
	// Priority is higher for a message that should go first, if the
	// destination has priorities. One that has none refuses it, or takes the message
	// without it, as its package says.
	Priority int
	// CorrelationID says what the message belongs to, such as the request that it answers.
	CorrelationID string
	// Type says what kind of message it is, such as "order.created".
	Type string
	// ContentType says what Body is, such as "application/json".
	ContentType string
	// Unique keeps a second message with the same key out. Queue tables and the outbox have that; others refuse it.
	Unique Unique
	// ContentEncoding names the encoding that was applied to Body, such as "gzip". The publisher
	// does not encode Body. [JSON] decodes gzip and deflate.
	ContentEncoding string
	// ReplyTo names the destination for a reply. settle only carries it to the consumer.
	ReplyTo string
}

// Unique is a key that one message of a queue has at a time. Another that is published with it meanwhile is not taken,
// and that is a success: what should be in the queue is there.
type Unique struct {
	// Key is compared within one queue. Empty: the message has none.
	Key string
	// For is how long the key is taken from the publish on, whatever becomes of the message. Zero: as long as
	// the message waits or is in work, between retries too; when it is done or a dead letter the key is free.
	// Keys of the two kinds do not meet. A message with Expires needs it.
	For time.Duration
	// Tell has Publish return [ErrDuplicate] for a message that was not taken.
	Tell bool
}

// Headers that a dead letter carries beside its own if this library makes the
// copy. A row of a queue table has a Cause column in their place, and if crashes take a
// message past the limit of a quorum queue the server moves it as it is (see rabbit.Deaths).
const (
	HeaderDeadCause   = "x-settle-cause"   // the text of the outcome's cause
	HeaderDeadAttempt = "x-settle-attempt" // the number of the last attempt
	HeaderDeadSource  = "x-settle-source"  // the Name of the source it came from
	HeaderDeadAt      = "x-settle-dead-at" // when it died, in milliseconds since 1970
)

// Headers that carry a field of a [Message] if the broker has none for it: properties on Pulsar, and entries of a queue table's Headers
// column. A [Delivery] has what they say in its own field of that name, and not among its Headers.
const (
	HeaderCorrelationID   = "x-settle-correlation-id"
	HeaderType            = "x-settle-type"
	HeaderContentType     = "x-settle-content-type"
	HeaderContentEncoding = "x-settle-content-encoding"
	HeaderReplyTo         = "x-settle-reply-to"
	HeaderExpires         = "x-settle-expires" // when Expires is over, in milliseconds since 1970; on RabbitMQ too
)

// Publisher sends messages. Publish returns nil when every message is safe at
// the broker (confirmed, or committed), or another with its Unique key is. If some are and some are not it
// returns a [*PublishError] that names those that are not; any other error
// speaks of all of them. An error marked by [Permanent] will come again for the
// same message; any other may pass. After an error a message may still have
// arrived: sending it again can make a duplicate, never a loss.
//
// Publish may be called by several goroutines at once.
type Publisher interface {
	Publish(ctx context.Context, msgs ...Message) error
}

// PublishJSON publishes v as JSON: [JSON] makes a handler for it. m has the rest of the message; a ContentType that it does not name is
// application/json. An error is permanent if v has no JSON.
func PublishJSON(ctx context.Context, to Publisher, v any, m Message) error {
	body, err := json.Marshal(v)
	if err != nil {
		return Permanent(fmt.Errorf("settle: a %T cannot be published as JSON: %w", v, err))
	}
	m.Body, m.ContentType = body, cmp.Or(m.ContentType, "application/json")
	return to.Publish(ctx, m)
}

// PublishError names the messages of one Publish that are not known to be safe.
type PublishError struct {
	Failed []FailedMessage // in the order of Index
	Total  int             // how many messages the call had
}

// FailedMessage is one message that is not known to be safe; or, if Err is [ErrDuplicate], in whose place another is.
type FailedMessage struct {
	Index int // into the call's messages
	Err   error
}

func (e *PublishError) Error() string {
	if len(e.Failed) == 0 {
		return fmt.Sprintf("settle: all of %d messages were published", e.Total)
	}
	first := e.Failed[0]
	return fmt.Sprintf("settle: %d of %d messages were not published; message %d: %v", len(e.Failed), e.Total, first.Index, first.Err)
}

// Unwrap returns the error of each failed message, for errors.Is and errors.As.
func (e *PublishError) Unwrap() []error {
	errs := make([]error, len(e.Failed))
	for i, f := range e.Failed {
		errs[i] = f.Err
	}
	return errs
}

// PublishErrors spreads the error of a Publish over its total messages: the
// result is as long as that, nil at each message that is safe.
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
