package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/lifetime"
)

// keyHeader carries settle.Message.Key, which the protocol has no field for.
const keyHeader = "x-settle-key"

// Publisher publishes to one exchange and returns when the server has
// confirmed. It has a channel of its own on the broker's publishing connection,
// opened when it is first needed and again when it was lost; Broker.Close ends
// it. Set its fields before its first use, and do not copy it after. It implements [settle.Publisher].
//
// The parts of a [settle.Message]: ID is the message-id, and CorrelationID, Type and ContentType are properties too; To is the routing key, or
// with the default exchange the name of the queue; Key travels in the header
// x-settle-key; Priority is 0 to 255, and a higher one goes first on a classic queue that was declared with MaxPriority.
// On a quorum queue from RabbitMQ 4.3 on it does from 1 on, but a message without one (0) stands at 4: use 5 and more there for
// what is urgent and 1 to 3 for what can wait. Delay needs the setting of that name: RabbitMQ itself does not keep a
// published message back. Headers keep their types as far as AMQP has them; ints become
// 64 bits wide.
type Publisher struct {
	// Broker is needed.
	Broker *Broker
	// Exchange is where messages go. It must exist. Default: the default
	// exchange, which leads to the queue that the routing key names.
	Exchange string
	// RoutingKey is used for messages whose To is empty. With the default
	// exchange one of the two is needed.
	RoutingKey string
	// DropUnroutable lets the server drop what reaches no queue. Default: such a message is
	// answered with settle.ErrUnroutable (a mandatory publish, to which the
	// header x-settle-return is added). Beside an alternate exchange only
	// what that routes nowhere either is answered so. A message to an Exchange with a header x-delay above zero is never: the exchange of the
	// delayed-message plugin answers so for each message that waits, and delivers it later.
	DropUnroutable bool
	// Transient lets messages be lost when the server restarts. Default: they
	// are persistent.
	Transient bool
	// ContentType is put on every message that names none, such as "application/json".
	ContentType string
	// Window is how many messages may be unconfirmed at once. Default 512.
	Window int
	// Delay is where messages with a Delay wait for their queue, which the routing key names: as its consumer has it, such as [WaitQueue], whose queue
	// has to be there; with PerDelay the publisher declares the wait queues itself. In one wait queue a message that waits long holds up
	// those behind it, retries included: for delays of several lengths use PerDelay. Not with an Exchange. Default: such messages are refused.
	Delay Delay
	// MaxBody is the most bytes a body may have. The server refuses a larger one by closing
	// the channel, with everything that is under way on it, so it is refused here first. Default:
	// the server's own default, 16 MiB since 4.0 and 128 MiB before.
	MaxBody int

	once   sync.Once
	sender *sender
	err    error // why it cannot be used
	waits  waits
}

var _ settle.Publisher = (*Publisher)(nil)

// Publish sends the messages in order, without waiting between them, and
// returns when each is confirmed and none came back, or when ctx ends. It
// waits for a server that is down or blocked until then, so give ctx a deadline.
//
// The error is a [*settle.PublishError] that names the messages that are not
// safe, with an error for each:
//   - permanent, for a message that cannot be sent or is too large, that reached no queue
//     (settle.ErrUnroutable), or that the server refuses (a [*settle.RefusedError] with its reason).
//     What was sent beside it arrives as if it were not there.
//   - settle.ErrUnconfirmed for one that may have arrived: no confirm came before ctx ended or the
//     connection was lost, or another message was refused meanwhile. It may be sent again.
//   - settle.ErrBlocked when ctx ended while the server took no messages.
//   - a [*settle.ConfigError] if no message can be sent with these settings or rights.
//   - others if the server did not take the message now (a nack, as of a full queue).
func (p *Publisher) Publish(ctx context.Context, msgs ...settle.Message) error {
	if err := p.init(); err != nil {
		return err
	}
	if through := p.Broker.config.Middleware; len(through) > 0 {
		to := settle.Place{Broker: system, Exchange: p.Exchange, Queue: p.RoutingKey}
		return settle.PublishThrough(settle.WithServer(ctx, p.Broker.server()), through, to, msgs, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
			return p.send(ctx, msgs)
		})
	}
	return p.send(ctx, msgs)
}

func (p *Publisher) send(ctx context.Context, msgs []settle.Message) error {
	out := make([]outgoing, len(msgs))
	good := make([]int, 0, len(msgs)) // the index of each message in out
	var failed []settle.FailedMessage
	now := time.Now()
	var away error // the server is, for all that wait
	for i := range msgs {
		o, err := p.encode(&msgs[i], now)
		switch {
		case err != nil:
			err = settle.Permanent(err)
		case o.waits != "" && away != nil:
			err = away
		default:
			if err = p.haveWait(ctx, &o, msgs[i].Delay); err != nil && isAway(err) {
				away = err
			}
		}
		if err != nil {
			failed = append(failed, settle.FailedMessage{Index: i, Err: err})
			continue
		}
		out[len(good)] = o
		good = append(good, i)
	}
	for j, err := range p.sender.publish(ctx, out[:len(good)], users) {
		switch {
		case err == nil:
			continue
		case out[j].waits != "":
			err = p.unwaited(&out[j], err)
		default:
			err = routed(err)
		}
		failed = append(failed, settle.FailedMessage{Index: good[j], Err: err})
	}
	if failed == nil {
		return nil
	}
	slices.SortFunc(failed, func(a, b settle.FailedMessage) int { return a.Index - b.Index })
	return &settle.PublishError{Failed: failed, Total: len(msgs)}
}

// routed marks what reached no queue as permanent. For the copies of sources
// it is not: their target may come back.
func routed(err error) error {
	if errors.Is(err, settle.ErrUnroutable) {
		return settle.Permanent(err)
	}
	return err
}

// publish sends what a source made of a delivery.
func (p *Publisher) publish(ctx context.Context, out []outgoing) []error {
	if err := p.init(); err != nil {
		errs := make([]error, len(out))
		for i := range errs {
			errs[i] = err
		}
		return errs
	}
	return p.sender.publish(ctx, out, copies)
}

// init checks the settings, at the first use.
func (p *Publisher) init() error {
	p.once.Do(func() {
		refuse := func(setting, reason, fix string) {
			p.err = &settle.ConfigError{Source: fmt.Sprintf("rabbit: publisher to %q", p.Exchange), Setting: setting, Reason: reason, Fix: fix}
		}
		switch {
		case p.Broker == nil:
			refuse("Broker", "is nil", "set it to the result of rabbit.New")
			return
		case p.Window < 0:
			refuse("Window", fmt.Sprintf("%d is negative", p.Window), "use zero for 512, or a positive value")
		case p.Delay == Delay(NoDelay{}):
			refuse("Delay", "NoDelay cannot delay a message", "use WaitQueue, or leave Delay unset")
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

// encode makes of a message what the protocol has, or says why it cannot.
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
	if err := lifetime.Check(m); err != nil {
		return o, fmt.Errorf("rabbit: %w", err)
	}
	headers, err := toTable(m.Headers, m.Key)
	if err != nil {
		return o, err
	}
	passedOn(headers)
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
	o.expires(m.Expires, now)
	if p.Transient {
		o.msg.DeliveryMode = amqp.Transient
	}
	if m.Delay > 0 {
		return p.delayed(o, m)
	}
	return o, nil
}
