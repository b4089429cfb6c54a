package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/hook"
)

// Publisher publishes messages and waits until all in-sync replicas have them. It implements
// [settle.Publisher] and is safe for concurrent use. All publishers of a Broker share one idempotent
// producer, so concurrent calls are batched, and a resend after a lost connection creates no duplicate.
//
// The fields of [settle.Message] map to Kafka as follows:
//
//   - To is the topic, which must exist.
//   - Key is the record key. It selects the same partition as in the Java client. Messages without a
//     key move to another partition after every 64 KiB. [Subscription.Publish] spreads them one by one.
//   - Body is the value. A nil Body is a tombstone, which deletes the key on a compacted topic.
//   - Header values must be strings, byte slices, numbers, booleans or nil. A [HeaderValues] or a
//     []string repeats the key.
//   - ID, CorrelationID, Type, ContentType, ContentEncoding, ReplyTo and Expires become headers such
//     as [HeaderID] and [settle.HeaderType].
//   - Delay, Priority and Unique are rejected.
type Publisher struct {
	//lint:ignore U1000 package backend calls its unexported method
	publisherMark

	// Broker is required.
	Broker *Broker
	// Topic is the destination of messages whose To is empty.
	Topic string
}

type publisherMark = backend.ExactType[Publisher]

var _ settle.Publisher = (*Publisher)(nil)

func publisherName(topic string) string { return fmt.Sprintf("kafka: publisher to %q", topic) }

// Check verifies that a broker is reachable, and that Topic exists and is writable. Call it at start
// to fail before the first Publish. A [*settle.ConfigError] names the setting or permission to fix.
// Check waits up to 5 s for a missing topic, which may just have been created.
func (p *Publisher) Check(ctx context.Context) error {
	if err := p.Broker.usable(publisherName(p.Topic)); err != nil {
		return err
	}
	return retryWhileMissing(ctx, func() error {
		_, err := p.Broker.describeTopic(ctx, publisherName(p.Topic), hook.SettingTopic, p.Topic, kmsg.ACLOperationWrite)
		return err
	})
}

// Publish sends the messages in order and blocks until all are confirmed or ctx ends. It retries
// during an outage, so give ctx a deadline. It fails early only if no broker has been reached yet.
//
// Failed messages are listed in a [*settle.PublishError], each with one of these errors:
//
//   - [settle.ErrUnconfirmed] if the message may have arrived, or may still arrive. It also wraps
//     the broker's error that was being retried, such as kerr.NotEnoughReplicas.
//   - A permanent error if the message is invalid or too large, or if the topic is missing or not
//     writable.
//   - A [*settle.ConfigError] if no message can be sent, for example because the password is wrong.
//
// When the broker rejects one message, the others of its batch are resent individually. Later messages
// of the same call can then overtake them.
func (p *Publisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	return p.throughMiddleware(ctx, msgs, p.publish)
}

// Destination returns Topic. An outbox compares the destinations of its relays.
func (p *Publisher) Destination() settle.Place { return settle.Place{Broker: system, Queue: p.Topic} }

// throughMiddleware passes msgs through Config.Middleware to publish.
func (p *Publisher) throughMiddleware(ctx context.Context, msgs []settle.Message, publish settle.PublishFunc) error {
	b := p.Broker
	if b.usable("") != nil {
		return b.usable(publisherName(p.Topic))
	}
	if len(b.config.Middleware) == 0 && !settle.IsDryRun(ctx) {
		return publish(ctx, settle.Place{}, msgs)
	}
	return settle.PublishThrough(settle.WithServer(ctx, b.server()), b.config.Middleware, p.Destination(), msgs, publish)
}

func (p *Publisher) publish(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
	buffer := newPublishBuffer(len(msgs))
	buffer.writer.now = time.Now()
	var invalid []settle.FailedMessage
	for i := range msgs {
		r := &buffer.records[i]
		if err := buffer.writer.write(r, &msgs[i], cmp.Or(msgs[i].To, p.Topic)); err != nil {
			invalid = append(invalid, settle.FailedMessage{Index: i, Err: settle.Permanent(fmt.Errorf("kafka: %w", err))})
		} else {
			buffer.valid = append(buffer.valid, r)
		}
	}
	results := p.Broker.produce(ctx, buffer.valid)
	var failed []settle.FailedMessage
	for i := range msgs {
		if len(invalid) > 0 && invalid[0].Index == i {
			failed = append(failed, invalid[0])
			invalid = invalid[1:]
			continue
		}
		if results[0] != nil {
			failed = append(failed, settle.FailedMessage{Index: i, Err: results[0]})
		}
		results = results[1:]
	}
	if failed == nil {
		// Once ctx has ended, produce does not wait for the client library to release the records.
		if ctx.Err() == nil && !p.Broker.hooked {
			buffer.recycle()
		}
		return nil
	}
	return &settle.PublishError{Failed: failed, Total: len(msgs)}
}

// publishError classifies the error of one record. The result is a permanent RefusedError if the
// broker rejected the record or its topic, and a ConfigError if the connection settings are at fault.
// It is ErrUnconfirmed unless the record is known not to have arrived.
func (b *Broker) publishError(topic string, err error) error {
	source := publisherName(topic)
	refused := func(reason, fix string) error {
		return settle.Permanent(&settle.RefusedError{Reason: reason, Err: fmt.Errorf("%s: %w; %s", source, err, fix)})
	}
	code, _ := errors.AsType[*kerr.Error](err)
	reason, fix := topicProblem(topic, err, kmsg.ACLOperationWrite)
	switch {
	case errors.Is(err, settle.ErrUnconfirmed), errors.Is(err, errUnreachable):
	case reason != "":
		return backend.MarkMissing(refused(fmt.Sprintf("topic %q (%s)", topic, code.Message), reason+"; "+fix))
	case code == kerr.MessageTooLarge, code == kerr.RecordListTooLarge:
		return refused(fmt.Sprintf("the size limit of topic %q (%s)", topic, code.Message),
			"send a smaller message, or raise the topic's max.message.bytes and any kgo.BrokerMaxWriteBytes or kgo.MaxBufferedBytes")
	case isRecordError(err):
		return refused(fmt.Sprintf("topic %q (%s)", topic, code.Message), "a compacted topic needs a key, and the timestamp must be within the topic's limits")
	case code == kerr.InvalidTopicException:
		return refused(fmt.Sprintf("topic %q (%s)", topic, code.Message), "publish to a topic that is not internal")
	case code == kerr.ClusterAuthorizationFailed:
		return &settle.ConfigError{Source: source, Reason: "the broker issued no producer ID", Err: err, Fix: "grant the Write permission on the topic"}
	default:
		err = fmt.Errorf("%w: %w", settle.ErrUnconfirmed, err)
	}
	if errors.Is(err, settle.ErrUnconfirmed) && b.ctx.Err() != nil {
		return fmt.Errorf("%w: %w", settle.ErrUnconfirmed, closedError(source))
	}
	return b.connectionError(source, b.responses.explain(topic, err))
}
