package rabbit

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// directReplyTo is the pseudo-queue that delivers a reply to the requesting channel.
const directReplyTo = "amq.rabbitmq.reply-to"

// Requester publishes requests and waits for their replies (RPC), using RabbitMQ's direct reply-to.
// Replies need no queue and are not acknowledged, and a late reply is discarded. Answer requests
// with [Broker.Reply]. A Requester is safe for concurrent use. Do not change or copy it after its
// first use.
type Requester struct {
	// Broker is required.
	Broker *Broker
	// Exchange is the exchange to publish requests to. It must exist. Empty means the default
	// exchange, which routes to the queue that the routing key names.
	Exchange string
	// RoutingKey applies to requests whose To is empty.
	RoutingKey string
	// Persistent makes requests survive a server restart. By default they do not, because the reply
	// could no longer reach the requester.
	Persistent bool
	// ContentType applies to requests that have none.
	ContentType string

	once      sync.Once
	publisher Publisher
	prefix    string // of this requester's correlation ids
	last      atomic.Uint64

	mu      sync.Mutex // guards waiting
	waiting map[string]chan<- amqp.Delivery
}

// Response is the reply to a request.
type Response struct {
	Body        []byte
	Headers     settle.Headers // nil if there are none
	ContentType string
	// ContentEncoding names the encoding of Body, such as "gzip". Body is not decoded.
	ContentEncoding string
}

// Request publishes m and returns its reply. Give ctx a deadline: the request expires on the server
// at that time. Request sets the correlation ID and the reply-to itself, and rejects a message with
// ReplyTo.
//
// It returns the error that [Publisher.Publish] has for one message, such as
// [settle.ErrUnroutable], or the cause of ctx if no reply arrived in time. After a timeout or a
// lost connection, the request may have been handled.
func (r *Requester) Request(ctx context.Context, m settle.Message) (response Response, err error) {
	if err := r.init(); err != nil {
		return Response{}, err
	}
	to := settle.Place{Broker: system, Exchange: r.Exchange, Queue: r.RoutingKey}
	err = r.Broker.publishOne(ctx, to, m, func(ctx context.Context, m settle.Message) error {
		response, err = r.request(ctx, m)
		return err
	})
	return response, err
}

// publishOne publishes one message through the Broker's middleware.
func (b *Broker) publishOne(ctx context.Context, to settle.Place, m settle.Message, publish func(context.Context, settle.Message) error) error {
	if len(b.config.Middleware) == 0 && !settle.IsDryRun(ctx) {
		return publish(ctx, m)
	}
	ctx = settle.WithServer(ctx, b.server())
	return settle.PublishThrough(ctx, b.config.Middleware, to, []settle.Message{m}, func(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
		return publish(ctx, msgs[0])
	})
}

func (r *Requester) request(ctx context.Context, m settle.Message) (Response, error) {
	if m.ReplyTo != "" {
		return Response{}, settle.Permanent(errors.New("rabbit: a request cannot have ReplyTo, because the Requester receives the reply itself; leave it empty, or use a Publisher"))
	}
	o, err := r.publisher.encode(&m, time.Now())
	if err != nil {
		return Response{}, settle.Permanent(err)
	}
	o.msg.ReplyTo = directReplyTo
	o.msg.CorrelationId = r.prefix + strconv.FormatUint(r.last.Add(1), 36)
	if deadline, ok := ctx.Deadline(); ok && (m.Expires == 0 || time.Until(deadline) < m.Expires) {
		o.msg.Expiration = strconv.FormatInt(min(max(time.Until(deadline).Milliseconds(), 1), maxMillis), 10)
	}
	reply := make(chan amqp.Delivery, 1)
	r.mu.Lock()
	r.waiting[o.msg.CorrelationId] = reply
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		delete(r.waiting, o.msg.CorrelationId)
		r.mu.Unlock()
	}()

	out := []outgoing{o}
	if errs := r.publisher.sender.publish(ctx, out, fromUser); errs != nil {
		return Response{}, permanentIfUnroutable(errs[0])
	}
	defer out[0].channel.release()
	select {
	case d := <-reply:
		return responseOf(&d)
	case <-out[0].channel.done:
		select {
		case d := <-reply:
			return responseOf(&d)
		default:
		}
		return Response{}, out[0].channel.closedBefore("reply, so the request may or may not have been handled")
	case <-ctx.Done():
		return Response{}, fmt.Errorf("rabbit: timed out waiting for the reply: %w", context.Cause(ctx))
	}
}

func responseOf(d *amqp.Delivery) (Response, error) {
	if err := undecodableError(d.Headers); err != nil {
		return Response{}, settle.Permanent(fmt.Errorf("rabbit: the request was handled, but its reply is invalid: %w", err))
	}
	return Response{Body: d.Body, Headers: settle.Headers(d.Headers), ContentType: d.ContentType, ContentEncoding: d.ContentEncoding}, nil
}

func (r *Requester) init() error {
	r.once.Do(func() {
		p := &r.publisher
		p.Broker = r.Broker
		p.Exchange = r.Exchange
		p.RoutingKey = r.RoutingKey
		p.Transient = !r.Persistent
		p.ContentType = r.ContentType
		r.prefix = rand.Text() + "."
		r.waiting = make(map[string]chan<- amqp.Delivery)
		if p.init() == nil {
			p.sender.setUp = r.listen
		}
	})
	return r.publisher.init()
}

// listen dispatches the replies on a channel until it closes. A reply arrives on the channel that
// sent its request.
func (r *Requester) listen(ch *amqp.Channel) error {
	replies, err := ch.Consume(directReplyTo, "", true, false, false, false, nil)
	if err != nil {
		return err
	}
	r.Broker.start(func() {
		for d := range replies {
			r.mu.Lock()
			reply := r.waiting[d.CorrelationId]
			delete(r.waiting, d.CorrelationId)
			r.mu.Unlock()
			if reply != nil {
				reply <- d
			}
		}
	})
	return nil
}

// Reply publishes m to the reply-to address of request, with the request's correlation ID, and
// waits for the confirm. m.To is ignored. It is safe to retry, because a [Requester] takes the
// first reply only.
//
// Reply fails permanently if the request has no reply-to, and with [settle.ErrUnroutable] if the
// address is a queue that does not exist. With direct reply-to, the server does not report a
// requester that has gone, and Reply returns nil.
func (b *Broker) Reply(ctx context.Context, request *settle.Delivery, m settle.Message) error {
	var d amqp.Delivery
	if !request.As(&d) || d.ReplyTo == "" {
		return settle.Permanent(errors.New("rabbit: cannot reply: the message has no reply-to"))
	}
	m.To = d.ReplyTo
	return b.publishOne(ctx, settle.Place{Broker: system}, m, func(ctx context.Context, m settle.Message) error {
		return b.reply(ctx, &d, m)
	})
}

func (b *Broker) reply(ctx context.Context, d *amqp.Delivery, m settle.Message) error {
	p := Publisher{Transient: true}
	// A direct reply-to address is not a queue, so the server would return every mandatory reply.
	p.DropUnroutable = strings.HasPrefix(d.ReplyTo, directReplyTo)
	o, err := p.encode(&m, time.Now())
	if err != nil {
		return settle.Permanent(err)
	}
	o.msg.CorrelationId = d.CorrelationId
	if errs := b.replies.publish(ctx, []outgoing{o}, fromUser); errs != nil {
		return permanentIfUnroutable(errs[0])
	}
	return nil
}
