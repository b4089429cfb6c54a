package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// defaultWindow is the default limit of a sender's unconfirmed messages.
const defaultWindow = 512

// defaultMaxBody returns the server's default max_message_size in bytes, as measured on 4.3 and
// 3.10.
func defaultMaxBody(server version) int {
	if server.atLeast(4, 0) {
		return 16 << 20
	}
	return 128 << 20
}

// outgoing is a message to publish, and its result. The sender owns it, including headers and body,
// once it is passed to publish: a write may still be running after publish has returned an error.
type outgoing struct {
	exchange, key string
	mandatory     bool
	delayedFor    string // the final queue of a delayed message; otherwise empty
	growth        int    // bytes of headers that the server will add
	msg           amqp.Publishing
	via           *sender // if set, the message uses that sender's channel; see copy_silent.go

	channel    *confirmChannel            // nil until it is sent
	serial     string                     // the value of returnHeader; empty if not mandatory
	confirm    *amqp.DeferredConfirmation // set when it was written
	err        error                      // nil while it is pending, and after a positive confirm
	rejectedBy *rejection                 // the rejection behind err, if any
	isolatedBy *rejection                 // an earlier rejection that did not identify the message
}

// origin says whose messages are published.
type origin bool

const (
	// fromSource marks copies of deliveries. The source retries them itself. Their bodies are never
	// modified, and the server has accepted that size before.
	fromSource origin = false
	// fromUser marks a user's messages. They wait for an unavailable server, may be modified as soon
	// as publish returns, and may be too large for the server.
	fromUser origin = true
)

// sender publishes with confirms on its own channel, which it opens on first use and after a loss. A
// Publisher, a source, a walk and the Broker's replies each own one. It is safe for concurrent use.
type sender struct {
	broker *Broker
	link   *link // the connection it opens its channels on
	window int
	// maxBody bounds the bodies that users publish; 0: the server's default.
	maxBody int
	// setUp is called on each new channel before the first publish. Only a Requester sets it, and
	// sends one message per call.
	setUp    func(*amqp.Channel) error
	channels onDemand[*confirmChannel]

	lastStall atomic.Pointer[stall] // nil if no channel has stalled

	next time.Time // the earliest time for a new channel; only open uses it
}

func newSender(b *Broker, window int) *sender {
	s := &sender{broker: b, link: b.publishing, window: window}
	s.channels = onDemand[*confirmChannel]{broker: b, create: s.open}
	return s
}

// publish pipelines the messages in order, and returns when each has a result or ctx has ended. It
// returns nil if all were confirmed and routed, and otherwise one error or nil per message. When a
// channel closes, the messages that the server cannot have processed are sent on the next channel. A
// message that may have arrived gets an error, unless isolate has to send it again.
//
// If the server is unreachable, copies fail after one attempt, and a user's messages when ctx ends.
// Only errors about the message itself are permanent.
func (s *sender) publish(ctx context.Context, out []outgoing, from origin) []error {
	alone := isolator{parent: s}
	defer alone.close(ctx)
	for rest := out; len(rest) > 0; {
		n, err := s.publishSome(ctx, rest, from, &alone)
		rest = rest[n:]
		if err == nil || from == fromUser && ctx.Err() == nil && s.shouldWait(err) {
			continue // the link applies the backoff
		}
		for i := range rest {
			rest[i].err = err
		}
		break
	}
	var errs []error
	for i := range out {
		if out[i].err != nil {
			if errs == nil {
				errs = make([]error, len(out))
			}
			errs[i] = out[i].err
		}
	}
	return errs
}

// publishSome sends the leading messages that can share a channel, or else the first one in
// isolation. It returns how many are finished. An error means that the server is unreachable.
func (s *sender) publishSome(ctx context.Context, out []outgoing, from origin, alone *isolator) (done int, err error) {
	if via := out[0].via; via != nil && via != s {
		return via.publishSome(ctx, out[:1], from, alone)
	}
	n := s.shareable(out)
	if n == 0 {
		if err := alone.send(ctx, &out[0], from, out[0].isolatedBy != nil && out[0].isolatedBy.hard); err != nil {
			return 0, err
		}
		return 1, nil
	}
	p, err := s.acquire(ctx)
	if err != nil {
		return 0, err
	}
	done = p.send(ctx, out[:n], from)
	s.watchOverdue(p, out[:done])
	s.release(p, out[:done])
	if p.IsClosed() {
		done = s.isolate(ctx, p, out[:done], from, alone)
	}
	return done, nil
}

// shouldWait reports whether a user's messages keep waiting for the server after err. They do not
// for a configuration that has never worked.
func (s *sender) shouldWait(err error) bool {
	var config *settle.ConfigError
	switch {
	case errors.Is(err, errClosed):
		return false
	case errors.As(err, &config):
		return config.Transient || s.link.everConnected.Load()
	}
	return true
}

// acquire returns a channel to send on. The caller must call release.
func (s *sender) acquire(ctx context.Context) (*confirmChannel, error) {
	for {
		if ctx.Err() != nil {
			return nil, s.timeoutError(ctx)
		}
		p, err := s.channels.get(ctx)
		switch {
		case err == nil && p.acquire():
			return p, nil
		case err == nil: // it closed or retired in the meantime
		case ctx.Err() != nil:
			s.link.moveIfSilent()
			return nil, s.timeoutError(ctx)
		default:
			return nil, err
		}
	}
}

// release ends a call on a channel. An accepted request keeps the channel until its reply, which
// arrives there.
func (s *sender) release(p *confirmChannel, sent []outgoing) {
	if s.setUp == nil || len(sent) == 0 || sent[0].err != nil {
		p.release()
	}
}

// closeChannel closes the current channel, if there is one, without waiting.
func (s *sender) closeChannel() {
	if p, ok := s.channels.current(); ok {
		p.discard()
	}
}

// open opens a confirmChannel. It first waits while the connection is blocked, because the server
// would not answer.
func (s *sender) open(ctx context.Context) (*confirmChannel, error) {
	if !ctxtime.Sleep(ctx, time.Until(s.next)) {
		return nil, ctx.Err()
	}
	s.next = time.Now().Add(minRedial)
	c, err := s.link.get(ctx)
	if err != nil {
		return nil, err
	}
	if b := c.blocked.Load(); b != nil {
		select {
		case <-b.over:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	ch, err := c.channel(ctx)
	if err != nil {
		return nil, err
	}
	err = ch.do(ctx, func(ch *amqp.Channel) error {
		if s.setUp != nil {
			if err := s.setUp(ch); err != nil {
				return err
			}
		}
		return ch.Confirm(false)
	})
	if err != nil {
		s.broker.start(func() { _ = ch.Close() })
		return nil, fmt.Errorf("rabbit: cannot publish on %s: %w", c.addr, err)
	}
	return startConfirmChannel(ch, s.window, cmp.Or(s.maxBody, defaultMaxBody(c.server)))
}

// timeoutError returns the error for a message that had no result when ctx ended.
func (s *sender) timeoutError(ctx context.Context) error {
	if c, ok := s.link.conns.current(); ok {
		return c.timeoutError(ctx)
	}
	return s.link.timeoutError(ctx)
}

func (c *conn) timeoutError(ctx context.Context) error {
	if b := c.blocked.Load(); b != nil {
		return fmt.Errorf("rabbit: %s: %w (%s): %w", c.addr, settle.ErrBlocked, b.reason, context.Cause(ctx))
	}
	return fmt.Errorf("rabbit: %s: timed out waiting for the publisher confirm: %w", c.addr, context.Cause(ctx))
}
