package rabbit

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// This file finds the message that made the server close a channel, so that the other messages on
// that channel do not fail with it.
//
// The server processes a channel's messages in order, and discards everything after the offending
// one. Later messages are therefore safe to send again. Earlier messages without a confirm may have
// arrived.

// isolate finds the offending message among those that one call sent on a closed channel. If the
// server's error does not identify it, the messages in doubt are sent again one by one. isolate
// returns how many messages are finished, and the caller sends the others again.
func (s *sender) isolate(ctx context.Context, p *confirmChannel, sent []outgoing, from origin, alone *isolator) (done int) {
	end := p.closeRejection()
	if end == nil {
		return len(sent)
	}
	s.broker.rejections.add(end)
	if end.identifies() {
		for i := range sent {
			if o := &sent[i]; o.inDoubt() && end.appliesTo(o) {
				end.fail(o)
				return i + 1
			}
		}
		return len(sent) // the offending message belongs to another call
	}
	for i := range sent {
		o := &sent[i]
		if !o.inDoubt() {
			continue
		}
		if err := alone.send(ctx, o, from, end.hard); err != nil {
			o.err = fmt.Errorf("rabbit: %w: %w", settle.ErrUnconfirmed, err)
			return len(sent)
		}
		if o.rejectedBy != nil {
			return i + 1
		}
	}
	return len(sent)
}

// shareable returns how many leading messages may use the shared channel. It stops at a message that
// has closed a channel before, matches an expired rejection, or names another sender.
func (s *sender) shareable(out []outgoing) int {
	some := s.broker.rejections.nonEmpty.Load()
	for i := range out {
		o := &out[i]
		if o.isolatedBy != nil || o.via != nil && o.via != s {
			return i
		}
		if some {
			if _, expired := s.broker.rejections.lookup(o); expired {
				return i
			}
		}
	}
	return len(out)
}

// isolator sends suspect messages one at a time, for the duration of one publish call. It uses a
// separate channel, or a separate connection for messages that may cause a hard error.
type isolator struct {
	parent     *sender
	soft, hard *sender // created on first use
}

// send sends one message and records its result in o. It returns an error, and has sent nothing, if
// the server is unreachable.
func (a *isolator) send(ctx context.Context, o *outgoing, from origin, hard bool) error {
	on := a.sender(hard)
	for tries := 0; ; tries++ {
		p, err := on.acquire(ctx)
		if err != nil {
			return err
		}
		if on.setUp != nil {
			p.retire() // it closes after this request's reply
		}
		one := []outgoing{*o}
		n := p.send(ctx, one, from)
		on.release(p, one[:n])
		if n == 0 {
			continue // the channel closed before the write
		}
		*o = one[0]
		if !o.inDoubt() {
			if o.err == nil && a.parent.broker.rejections.nonEmpty.Load() {
				a.parent.broker.rejections.accepted(o)
			}
			return nil
		}
		switch end := p.closeRejection(); {
		case end == nil: // a network failure, not a rejection
		case end.hard && !hard && tries == 0: // another channel may have caused it
			continue
		default:
			a.parent.broker.rejections.add(end)
			end.fail(o)
		}
		return nil
	}
}

func (a *isolator) sender(hard bool) *sender {
	on := &a.soft
	if hard && a.parent.setUp == nil {
		on = &a.hard
	}
	if *on == nil {
		*on = newSender(a.parent.broker, 1)
		(*on).link = a.parent.link
		(*on).maxBody = a.parent.maxBody
		(*on).setUp = a.parent.setUp
		if on == &a.hard {
			(*on).link = newLink(a.parent.broker, "isolating")
		}
	}
	return *on
}

// close closes the isolator's channels and connection. A requester's channels stay open for their
// replies, and then close by themselves.
func (a *isolator) close(ctx context.Context) {
	if a.parent.setUp != nil {
		return
	}
	for _, on := range []*sender{a.soft, a.hard} {
		if on != nil {
			on.closeChannel()
		}
	}
	if a.hard != nil {
		a.hard.link.close(ctx)
	}
}

// unconfirmedError marks a message that was written, and unconfirmed when its channel closed.
type unconfirmedError struct{ error }

func (e unconfirmedError) Unwrap() error { return e.error }

// inDoubt reports whether the channel closed before the message was confirmed.
func (o *outgoing) inDoubt() bool {
	return errors.As(o.err, new(unconfirmedError))
}
