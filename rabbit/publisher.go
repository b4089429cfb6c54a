package rabbit

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// keyHeader carries settle.Message.Key, which the protocol has no field for.
const keyHeader = "x-settle-key"

// Publisher publishes messages to one exchange with publisher confirms. It implements
// [settle.Publisher] and is safe for concurrent use. It opens its own channel on first use and
// reopens it when needed; [Broker.Close] closes it. Do not change or copy a Publisher after its
// first use.
//
// A [settle.Message] maps to AMQP as follows:
//   - To is the routing key. With the default exchange, that is the queue name.
//   - ID, CorrelationID, Type, ContentType, ContentEncoding and ReplyTo are message properties.
//   - Key is sent in the header x-settle-key.
//   - Headers keep their types where AMQP has them. An int is sent as 64 bits.
//   - Priority is 0 to 255. A classic queue needs Queue.MaxPriority. A quorum queue on RabbitMQ 4.3
//     or later treats 0 as 4, so use 5 or more for urgent messages and 1 to 3 for the least urgent.
//   - Delay needs Publisher.Delay.
type Publisher struct {
	//lint:ignore U1000 package backend calls its unexported method
	publisherMark

	// Broker is required.
	Broker *Broker
	// Exchange is the exchange to publish to. It must exist. Empty means the default exchange,
	// which routes to the queue that the routing key names.
	Exchange string
	// RoutingKey applies to messages whose To is empty. The default exchange needs one of the two.
	RoutingKey string
	// DropUnroutable lets the server drop messages that reach no queue. By default, messages are
	// mandatory and carry the header x-settle-return, and such a message fails with
	// [settle.ErrUnroutable]. A message that an alternate exchange routes counts as routed. A
	// message to a named Exchange with a positive x-delay header is never mandatory, because the
	// delayed-message plugin returns every message that it delays.
	DropUnroutable bool
	// Transient publishes non-persistent messages, which a server restart may lose.
	Transient bool
	// ContentType applies to messages that have none, such as "application/json".
	ContentType string
	// Window is the maximum number of unconfirmed messages. It defaults to 512.
	Window int
	// Delay enables delayed messages. Use the same value as the queue's consumer, usually
	// [DelayLevels]. The wait queues must exist, except that the Publisher declares those of
	// WaitQueue.PerDelay. Delay cannot be combined with Exchange.
	// If it is nil, a message with a Delay is rejected.
	Delay Delay
	// MaxBody is the maximum body size in bytes. Set it to the server's max_message_size. Larger
	// bodies are rejected before sending, because the server would close the channel. It defaults
	// to the server's default: 16 MiB from RabbitMQ 4.0, and 128 MiB before.
	MaxBody int

	forJobs      bool // it belongs to a QuorumQueue, and gives each message an ID
	once         sync.Once
	sender       *sender
	err          error // set by init for invalid settings
	delayTargets delayTargets
}

type publisherMark = backend.ExactType[Publisher]

var _ settle.Publisher = (*Publisher)(nil)

// Publish sends the messages in order and returns nil once the server has confirmed and routed all
// of them. It waits for an unavailable or blocked server until ctx ends, so give ctx a deadline.
//
// If some messages fail, Publish returns a [*settle.PublishError] with one of these errors for
// each:
//   - A permanent error if the message is invalid or too large, reached no queue
//     ([settle.ErrUnroutable]), or was rejected by the server ([*settle.RefusedError]).
//   - [settle.ErrUnconfirmed] if the message may have arrived: ctx ended, the connection was lost,
//     or another message closed the channel. Publishing it again may create a duplicate.
//   - [settle.ErrBlocked] if ctx ended during a memory or disk alarm.
//   - A [*settle.ConfigError] if the settings or permissions allow no publishing at all.
//   - Another error if the server nacked the message, as a full queue does.
func (p *Publisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	if err := p.init(); err != nil {
		return err
	}
	if through := p.Broker.config.Middleware; len(through) > 0 || settle.IsDryRun(ctx) {
		return settle.PublishThrough(settle.WithServer(ctx, p.Broker.server()), through, p.Destination(), msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
			return p.send(ctx, msgs)
		})
	}
	return p.send(ctx, msgs)
}

// Destination returns Exchange and RoutingKey. An outbox compares the destinations of its relays.
func (p *Publisher) Destination() settle.Place {
	return settle.Place{Broker: system, Exchange: p.Exchange, Queue: p.RoutingKey}
}

func (p *Publisher) send(ctx context.Context, msgs []settle.Message) error {
	out := make([]outgoing, len(msgs))
	good := make([]int, 0, len(msgs)) // the index of each message in out
	var failed []settle.FailedMessage
	now := time.Now()
	var unavailable error // once set, it fails the remaining delayed messages too
	for i := range msgs {
		o, err := p.encode(&msgs[i], now)
		switch {
		case err != nil:
			err = settle.Permanent(err)
		case o.delayedFor != "" && unavailable != nil:
			err = unavailable
		default:
			if err = p.ensureDelayTarget(ctx, &o, msgs[i].Delay); err != nil && isUnavailable(err) {
				unavailable = err
			}
		}
		if err != nil {
			failed = append(failed, settle.FailedMessage{Index: i, Err: err})
			continue
		}
		out[len(good)] = o
		good = append(good, i)
	}
	for j, err := range p.sender.publish(ctx, out[:len(good)], fromUser) {
		switch {
		case err == nil:
			continue
		case out[j].delayedFor != "":
			err = p.delayError(&out[j], err)
		default:
			err = permanentIfUnroutable(err)
		}
		failed = append(failed, settle.FailedMessage{Index: good[j], Err: err})
	}
	if failed == nil {
		return nil
	}
	slices.SortFunc(failed, func(a, b settle.FailedMessage) int { return a.Index - b.Index })
	return &settle.PublishError{Failed: failed, Total: len(msgs)}
}

// permanentIfUnroutable marks a user's unroutable message as a permanent failure. Copies are not
// marked, because their queue may be declared again.
func permanentIfUnroutable(err error) error {
	if errors.Is(err, settle.ErrUnroutable) {
		return settle.Permanent(err)
	}
	return err
}

// publish sends a source's copies.
func (p *Publisher) publish(ctx context.Context, out []outgoing) []error {
	if err := p.init(); err != nil {
		errs := make([]error, len(out))
		for i := range errs {
			errs[i] = err
		}
		return errs
	}
	return p.sender.publish(ctx, out, fromSource)
}

// init validates the settings on first use.
func (p *Publisher) init() error {
	p.once.Do(func() {
		source := fmt.Sprintf("rabbit: publisher to %q", p.Exchange)
		if l, ok := asLevels(p.Delay); ok {
			p.err = l.checkMax(source)
		}
		refuse := func(setting, reason, fix string) {
			p.err = &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix}
		}
		switch {
		case p.Broker == nil:
			refuse("Broker", "is nil", "set it to the result of rabbit.New")
			return
		case p.Window < 0:
			refuse("Window", fmt.Sprintf("%d is negative", p.Window), "use zero for 512, or a positive value")
		case p.Delay == Delay(NoDelay{}):
			refuse("Delay", "NoDelay cannot delay a message", "use DelayLevels, or leave Delay unset")
		case p.Delay != nil && p.Exchange != "":
			refuse("Delay", "delayed messages go directly to a queue, not through an exchange", "use a publisher without Exchange for messages with a Delay")
		case p.MaxBody < 0:
			refuse("MaxBody", fmt.Sprintf("%d is negative", p.MaxBody), "use zero for the server's default, or a positive value")
		}
		p.sender = newSender(p.Broker, cmp.Or(p.Window, defaultWindow))
		p.sender.maxBody = p.MaxBody
		if !p.DropUnroutable && p.Broker.hasAlternate(p.Exchange) {
			p.Broker.logger.Warn("rabbit: alternate exchange hides unroutable messages from the publisher",
				"exchange", p.Exchange, "hint", "set DropUnroutable if this is intended, or declare the exchange without Alternate")
		}
	})
	return p.err
}

// encode validates a message and converts it to AMQP.
func (p *Publisher) encode(m *settle.Message, now time.Time) (outgoing, error) {
	o := outgoing{exchange: p.Exchange, key: cmp.Or(m.To, p.RoutingKey), mandatory: !p.DropUnroutable}
	switch {
	case o.exchange == "" && o.key == "":
		return o, errors.New("rabbit: no destination queue; set Message.To or Publisher.RoutingKey")
	case m.Unique.Key != "":
		return o, fmt.Errorf("rabbit: RabbitMQ cannot deduplicate by Unique key %q; publish through an outbox, or remove the key", m.Unique.Key)
	case m.Priority < 0 || m.Priority > math.MaxUint8:
		return o, fmt.Errorf("rabbit: priority %d is not between 0 and 255", m.Priority)
	}
	if err := backend.CheckLifetime(m); err != nil {
		return o, fmt.Errorf("rabbit: %w", err)
	}
	headers, err := toTable(m.Headers, m.Key)
	if err != nil {
		return o, err
	}
	stripForwarded(headers)
	if delay, _ := count(headers[delayHeader]); delay > 0 && p.Exchange != "" {
		o.mandatory = false // the delayed-message plugin returns every message that waits, and delivers it later
	}
	o.msg = amqp.Publishing{
		Headers:         headers,
		ContentType:     cmp.Or(m.ContentType, p.ContentType),
		ContentEncoding: m.ContentEncoding,
		ReplyTo:         m.ReplyTo,
		DeliveryMode:    amqp.Persistent,
		Priority:        uint8(m.Priority),
		CorrelationId:   m.CorrelationID,
		MessageId:       m.ID,
		Timestamp:       now,
		Type:            m.Type,
		Body:            m.Body,
	}
	if p.forJobs && m.ID == "" {
		o.msg.MessageId = rand.Text()
	}
	o.setExpiry(m.Expires, now)
	if p.Transient {
		o.msg.DeliveryMode = amqp.Transient
	}
	if m.Delay > 0 {
		return p.delayed(o, m)
	}
	return o, nil
}
