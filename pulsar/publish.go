package pulsar

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// Publisher publishes messages and waits for the broker to confirm them. It implements
// [settle.Publisher] and is safe for concurrent use. Set its fields before the first use, and do
// not copy it afterwards. It keeps one producer per topic until [Broker.Close], so it is not suited
// to thousands of topics.
//
// The fields of [settle.Message] map to Pulsar as follows:
//
//   - To is the topic. Key is the message key, which also selects the partition.
//   - Headers become string properties. Values must be strings, byte slices, numbers or booleans.
//   - ID, CorrelationID, Type, ContentType, ContentEncoding, ReplyTo and Expires become properties
//     such as [PropertyID] and [settle.HeaderType].
//   - Delay becomes the delivery time, and a property by which a [Subscription] never handles the
//     message early. Another client can receive it one tick of the broker early, 1 s by default, and
//     receives it immediately on an Exclusive or Failover subscription.
//   - An empty Body is published as a null value, because Go clients before v0.22.0 cannot read an
//     empty payload. On a compacted topic, a null value deletes the key.
//   - Priority and Unique are rejected.
//
// Use [Publisher.Send] for the fields that only Pulsar has.
type Publisher struct {
	//lint:ignore U1000 package backend calls its unexported method
	publisherMark

	// Broker is required.
	Broker *Broker
	// Topic is the destination of messages whose To is empty.
	Topic string
	// CreateTopics lets the broker create a topic that does not exist. A new topic has no subscription,
	// so the broker deletes its messages unless the namespace has a retention policy. By default a publish
	// to such a topic fails; [Subscription.Prepare] creates the topic together with a subscription.
	//
	// An older broker, such as 3.0.2, reveals a missing topic only to a role with the consume permission.
	// Without that, the publisher logs a warning and the broker may create the topic.
	CreateTopics bool
	// Batch is the maximum number of messages stored as one entry. Batching raises throughput, but
	// the broker delivers and redelivers a batch as a unit. The default, 0, disables batching.
	Batch int
	// BatchDelay is how long a batch waits to fill. The default is 1 ms.
	BatchDelay time.Duration
	// BatchByKey builds a separate batch for each key. Set it if the topic has KeyShared
	// subscriptions.
	BatchByKey bool
	// Chunks splits messages that exceed the broker's size limit, 5 MiB by default. Without it they
	// are rejected. It cannot be combined with Batch.
	//
	// A chunk has 4 MiB, so with the default limit a message's properties must fit in 1 MiB.
	Chunks bool
	// Schema is registered on the topic, and messages carry its version. Bodies are sent unchanged,
	// so the caller must encode them. A topic with schemaValidationEnforced requires it.
	Schema client.Schema
	// Compression is the compression algorithm. The default is none.
	Compression client.CompressionType
	// Window is the maximum number of unconfirmed messages or chunks per topic. Publish blocks
	// while the window is full. It does not limit bytes. The default is 1000; with Chunks the
	// minimum is 32.
	Window int

	jobs *Subscription // whose Publish it serves; nil for a user's Publisher
	once sync.Once
	err  error // the result of init

	mu      sync.Mutex // guards the fields below
	closed  bool
	senders map[string]*sender
}

type publisherMark = backend.ExactType[Publisher]

var _ settle.Publisher = (*Publisher)(nil)

// minChunkWindow is the number of chunks in a message of 128 MiB.
const minChunkWindow = 32

// Message extends [settle.Message] with the fields that only Pulsar has.
type Message struct {
	settle.Message
	// OrderingKey replaces Key for choosing the partition and the KeyShared consumer.
	OrderingKey string
	// EventTime is when the event described by the message occurred. It is optional.
	EventTime time.Time
	// DeliverAt delays the message until the given time. It cannot be combined with Delay.
	DeliverAt time.Time
}

// Publish sends the messages in order and blocks until all are confirmed or ctx ends. If the
// connection breaks, it reconnects and resends unconfirmed messages, which can create duplicates.
// It keeps trying until ctx ends, so give ctx a deadline. The first publish to a topic fails
// immediately if no broker is reachable. If a broker responds that it cannot serve the topic yet,
// that publish retries for up to Config.OperationTimeout.
//
// Failed messages are listed in a [*settle.PublishError], each with one of these errors:
//
//   - [settle.ErrBlocked] while the topic's backlog quota is exceeded.
//   - [settle.ErrUnconfirmed] if the message may or may not have arrived.
//   - A permanent error if the message is invalid or too large, or if the topic is missing,
//     terminated or not writable.
//   - A [*settle.ConfigError] if no message can be sent, for example because the token has expired.
//
// Invalid Publisher settings are returned directly as a [*settle.ConfigError].
func (p *Publisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	out := make([]Message, len(msgs))
	for i, m := range msgs {
		out[i].Message = m
	}
	return p.Send(ctx, out...)
}

// Send is like [Publisher.Publish], for messages with an ordering key, an event time or a delivery
// time.
func (p *Publisher) Send(ctx context.Context, msgs ...Message) error {
	if err := p.init(); err != nil {
		return err
	}
	through := p.Broker.config.Middleware
	if len(through) == 0 && !settle.IsDryRun(ctx) {
		return p.send(ctx, msgs)
	}
	plain := make([]settle.Message, len(msgs))
	for i := range msgs {
		plain[i] = msgs[i].Message
	}
	ctx = settle.WithServer(ctx, p.Broker.server())
	return settle.PublishThrough(ctx, through, p.Destination(), plain, func(ctx context.Context, _ settle.Place, plain []settle.Message) error {
		passed := slices.Clone(msgs)
		for i := range passed {
			passed[i].Message = plain[i]
		}
		return p.send(ctx, passed)
	})
}

// Destination returns Topic. An outbox compares the destinations of its relays.
func (p *Publisher) Destination() settle.Place { return settle.Place{Broker: system, Queue: p.Topic} }

func (p *Publisher) send(ctx context.Context, msgs []Message) error {
	errs := make([]error, len(msgs))
	type group struct {
		at   []int
		msgs []*client.ProducerMessage
	}
	byTopic := make(map[*sender]*group)
	e := encoder{defaultTopic: p.Topic, now: time.Now()}
	encoded := make([]client.ProducerMessage, len(msgs))
	for i := range msgs {
		m := &encoded[i]
		message := msgs[i]
		if p.jobs != nil && message.ID == "" {
			message.ID = rand.Text()
		}
		to, err := e.encode(m, &message)
		if err != nil {
			errs[i] = settle.Permanent(err)
			continue
		}
		s, err := p.sender(to)
		if err != nil {
			errs[i] = err
			continue
		}
		g := byTopic[s]
		if g == nil {
			g = new(group)
			byTopic[s] = g
		}
		g.at = append(g.at, i)
		g.msgs = append(g.msgs, m)
	}
	deliver := func(s *sender, g *group) {
		for j, err := range s.deliver(ctx, g.msgs) {
			errs[g.at[j]] = publishError(s.topic(), err)
		}
	}
	var topics sync.WaitGroup
	for s, g := range byTopic {
		if len(byTopic) == 1 { // the usual case needs no goroutine
			deliver(s, g)
		} else {
			topics.Go(func() { deliver(s, g) })
		}
	}
	topics.Wait()
	var failed []settle.FailedMessage
	for i, err := range errs {
		if err != nil {
			failed = append(failed, settle.FailedMessage{Index: i, Err: err})
		}
	}
	if failed == nil {
		return nil
	}
	return &settle.PublishError{Failed: failed, Total: len(msgs)}
}

// publishError marks errors as permanent if a retry cannot succeed, and as unconfirmed if the message
// may have arrived.
func publishError(topic string, err error) error {
	if err == nil {
		return nil
	}
	if resend, ok := errors.AsType[*resendError](err); ok {
		return fmt.Errorf("%w: the connection was lost, and resending failed: %w", settle.ErrUnconfirmed, publishError(topic, resend.error))
	}
	f := classify(err, permProduce)
	switch {
	case errors.Is(err, errUnsent):
		return fmt.Errorf("%w: %w", settle.ErrUnconfirmed, err)
	case f.blocked:
		return err
	case f.kind == kindConfig && (f.temporary || f.code == wire.AuthenticationError): // affects every message
		return f.configError(fmt.Sprintf("pulsar: publisher to %q", topic), "", err)
	case f.missing:
		return backend.MarkMissing(settle.Permanent(f.asRefused(topic, err)))
	case f.kind != kindUnavailable:
		return settle.Permanent(f.asRefused(topic, err))
	}
	return err
}

// init validates the settings on first use.
func (p *Publisher) init() error {
	p.once.Do(func() {
		invalid := func(setting, reason, fix string) {
			p.err = &settle.ConfigError{Source: fmt.Sprintf("pulsar: publisher to %q", p.Topic), Setting: setting, Reason: reason, Fix: fix}
		}
		switch {
		case p.Broker == nil || p.Broker.clientLog == nil:
			invalid("Broker", "it is nil", "set it to the result of pulsar.New")
			return
		case p.Batch < 0:
			invalid("Batch", fmt.Sprintf("%d is negative", p.Batch), "use a positive value, or zero for no batching")
		case p.BatchDelay < 0:
			invalid("BatchDelay", fmt.Sprintf("%v is negative", p.BatchDelay), "use zero for 1 ms, or a positive value")
		case p.Window < 0:
			invalid("Window", fmt.Sprintf("%d is negative", p.Window), "use zero for 1000, or a positive value")
		case p.Window > maxSlots:
			invalid("Window", fmt.Sprintf("%d is too large: the client library preallocates that many slots", p.Window), fmt.Sprintf("use at most %d", maxSlots))
		case p.Batch > maxSlots:
			invalid("Batch", fmt.Sprintf("%d is too large", p.Batch), fmt.Sprintf("use at most %d", maxSlots))
		case p.Batch <= 1 && p.BatchDelay > 0:
			invalid("BatchDelay", "it has no effect without Batch", "set Batch above 1, or remove BatchDelay")
		case p.Batch <= 1 && p.BatchByKey:
			invalid("BatchByKey", "it has no effect without Batch", "set Batch above 1, or remove BatchByKey")
		case p.Chunks && p.Window > 0 && p.Window < minChunkWindow:
			invalid("Window", fmt.Sprintf("%d is too small to hold all chunks of a large message", p.Window), fmt.Sprintf("use at least %d, or zero for 1000", minChunkWindow))
		case p.Compression < client.NoCompression || p.Compression > client.SNAPPY:
			invalid("Compression", fmt.Sprintf("unknown compression type %d", p.Compression), "use a CompressionType constant of the client library")
		case p.Batch > 1 && p.Chunks:
			invalid("Chunks", "chunking cannot be combined with batching", "remove Chunks or Batch")
		}
		p.senders = make(map[string]*sender)
		if p.err == nil && !p.Broker.addPublisher(p) {
			p.err = closedError()
		}
	})
	return p.err
}

// sender returns the sender for a topic, creating it on first use.
func (p *Publisher) sender(topic string) (*sender, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, closedError()
	}
	s := p.senders[topic]
	if s == nil {
		options := client.ProducerOptions{
			Topic:               topic,
			DisableBatching:     p.Batch <= 1,
			MaxPendingMessages:  p.Window,
			CompressionType:     p.Compression,
			EnableChunking:      p.Chunks,
			ChunkMaxMessageSize: maxChunk,
			Schema:              p.Schema,
		}
		if p.Batch > 1 {
			options.BatchingMaxMessages = uint(p.Batch)
			options.BatchingMaxPublishDelay = cmp.Or(p.BatchDelay, time.Millisecond)
		}
		if p.BatchByKey {
			options.BatcherBuilderType = client.KeyBasedBatchBuilder
		}
		s = newSender(p.Broker, options)
		s.jobs = p.jobs
		s.needsTopic = !p.CreateTopics
		p.senders[topic] = s
	}
	return s, nil
}

// suspect notifies every sender that the broker has rejected an unidentified message.
func (p *Publisher) suspect(answer error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.senders {
		s.suspect(answer)
	}
}

// close closes all producers. It is called when the Broker closes.
func (p *Publisher) close() {
	p.mu.Lock()
	p.closed = true
	var closing sync.WaitGroup
	for _, s := range p.senders {
		closing.Go(s.close)
	}
	p.mu.Unlock()
	closing.Wait()
}
