package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ctxtime"
)

// defaultWindow is how many messages a sender has unconfirmed at most.
const defaultWindow = 512

// defaultMaxBody is the largest body, in bytes, that a server with default
// settings takes: its max_message_size, as measured on 4.3 and 3.10.
func defaultMaxBody(server version) int {
	if server.atLeast(4, 0) {
		return 16 << 20
	}
	return 128 << 20
}

// outgoing is one message to publish. Once handed over it belongs to the
// sender, headers and body included: a write may be under way even after
// publish has returned with an error.
type outgoing struct {
	exchange, key string
	mandatory     bool
	waits         string // the queue that it waits for; empty: it does not wait
	msg           amqp.Publishing

	on      *pipe                      // if it was sent; nil before
	serial  int64                      // what a return of it is matched by; 0: not mandatory
	confirm *amqp.DeferredConfirmation // set when it was written
	err     error                      // nil when it is confirmed, or has no answer yet
	by      *refusal                   // what the server said that err is about; nil: it has not refused the message
	apart   *refusal                   // what it said of this message before, with nothing that tells it from others; nil: nothing
}

// origin says whose messages are published.
type origin bool

const (
	// copies are made from deliveries by a source, which tries again by
	// itself. Nobody changes their bodies, and the server has taken bodies that large before.
	copies origin = false
	// users' messages wait for the server to come back, may be changed as soon
	// as publish has returned, and may be larger than the server takes.
	users origin = true
)

// sender publishes with confirms on a channel of its own, which it opens when
// it is first needed and again when it was lost.
type sender struct {
	broker *Broker
	link   *link // the connection it opens its channels on
	window int
	// maxBody bounds the bodies that users publish; 0: the server's default.
	maxBody int
	// setUp is called with each new channel before anything is published on it. A requester alone has one, and sends one message at a time.
	setUp func(*amqp.Channel) error
	pipes onDemand[*pipe]

	next time.Time // no channel before this; open's own, which never runs twice at once
}

func newSender(b *Broker, window int) *sender {
	s := &sender{broker: b, link: b.publishing, window: window}
	s.pipes = onDemand[*pipe]{broker: b, make: s.open}
	return s
}

// publish writes the messages one after the other, without waiting in between,
// and returns when each is answered or ctx has ended: nil when all are
// confirmed and none came back, else an error or nil for each. A message that
// was not written yet when its channel died is written on the next one, and so is one that
// the server cannot have looked at; one that may have arrived is answered with an error.
//
// If the server cannot be reached it gives up after one attempt with
// copies, and when ctx ends with a user's messages. Only errors about the
// message itself are marked permanent.
func (s *sender) publish(ctx context.Context, out []outgoing, from origin) []error {
	alone := apart{of: s}
	defer alone.end(ctx)
	for rest := out; len(rest) > 0; {
		n, err := s.publishSome(ctx, rest, from, &alone)
		rest = rest[n:]
		if err == nil || from == users && ctx.Err() == nil && s.mayPass(err) {
			continue // the link keeps its attempts apart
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

// publishSome sends as many of the messages as may go together, or the first alone, and returns how many it is done with.
// An error says that the server could not be reached.
func (s *sender) publishSome(ctx context.Context, out []outgoing, from origin, alone *apart) (done int, err error) {
	n := s.together(out)
	if n == 0 {
		if err := alone.send(ctx, &out[0], from, out[0].apart != nil && out[0].apart.hard); err != nil {
			return 0, err
		}
		return 1, nil
	}
	p, err := s.enter(ctx)
	if err != nil {
		return 0, err
	}
	done = p.send(ctx, out[:n], from)
	s.leave(p, out[:done])
	if p.IsClosed() {
		done = s.isolate(ctx, p, out[:done], from, alone)
	}
	return done, nil
}

// mayPass reports whether a user's messages wait for the server after this error: not for a refusal that
// was there from the start.
func (s *sender) mayPass(err error) bool {
	var config *settle.ConfigError
	switch {
	case errors.Is(err, errClosed):
		return false
	case errors.As(err, &config):
		return config.MayPass || s.link.ever.Load()
	}
	return true
}

// enter returns a pipe to send on; the caller leaves it afterwards.
func (s *sender) enter(ctx context.Context) (*pipe, error) {
	for {
		if ctx.Err() != nil {
			return nil, s.late(ctx)
		}
		p, err := s.pipes.get(ctx)
		switch {
		case err == nil && p.enter():
			return p, nil
		case err == nil: // it ended in between
		case ctx.Err() != nil:
			return nil, s.late(ctx)
		default:
			return nil, err
		}
	}
}

// leave ends a call on a pipe. A request that was taken stays for its reply, which comes to the same channel.
func (s *sender) leave(p *pipe, sent []outgoing) {
	if s.setUp == nil || len(sent) == 0 || sent[0].err != nil {
		p.leave()
	}
}

// open opens a pipe. If the server takes no messages it would not answer,
// so open waits for that to be over.
func (s *sender) open(ctx context.Context) (*pipe, error) {
	if !ctxtime.Sleep(ctx, time.Until(s.next)) {
		return nil, ctx.Err()
	}
	s.next = time.Now().Add(minRedial)
	c, err := s.link.get(ctx)
	if err != nil {
		return nil, err
	}
	if b := c.blockade.Load(); b != nil {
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
	return startPipe(ch, s.window, cmp.Or(s.maxBody, defaultMaxBody(c.server)))
}

// late is the error of what had no answer when ctx ended.
func (s *sender) late(ctx context.Context) error {
	if c, ok := s.link.conns.current(); ok {
		return c.late(ctx)
	}
	return s.link.late(ctx)
}

func (c *conn) late(ctx context.Context) error {
	if b := c.blockade.Load(); b != nil {
		return fmt.Errorf("rabbit: %s: %w (%s): %w", c.addr, settle.ErrBlocked, b.reason, context.Cause(ctx))
	}
	return fmt.Errorf("rabbit: %s: timed out waiting for the publisher confirm: %w", c.addr, context.Cause(ctx))
}
