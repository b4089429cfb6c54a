package pulsar

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file is about messages that the broker refuses one by one: by the policy of
// their topic, such as its largest message or longest delay.
//
// The library tells of a refusal in its log and nowhere else, and does not say
// whose it is; the producer of the message then hears nothing any more, of no message.
// So when there is a refusal, each producer is watched that has sends without an
// answer. If these stay so it is given up, and what it had not confirmed is sent by
// another, alone, one message after the other. That has a client of the library for itself, and so a log in
// which a refusal is that of its message, and for good.
// Should the library's words change, such a producer is given up after the operation timeout, and no more is known.

// refusalWait is how long a producer may leave without an answer what it had
// before a refusal.
const refusalWait = 300 * time.Millisecond

// refusedError is the broker's refusal of a message; one of several, unless alone.
type refusedError struct {
	answer error // as the library writes the broker's answers
	alone  bool  // it is this message that was refused
}

func (e *refusedError) Error() string { return "rejected by the broker: " + e.answer.Error() }
func (e *refusedError) Unwrap() error { return e.answer }

// wasRefused reports whether a message is among those of which one was refused.
func wasRefused(err error) bool {
	var refused *refusedError
	return errors.As(err, &refused) && !refused.alone
}

// refused tells every producer of a refusal.
func (b *Broker) refused(err error) {
	b.mu.Lock()
	senders, pubs := slices.Collect(maps.Values(b.senders)), slices.Collect(maps.Keys(b.pubs))
	b.mu.Unlock()
	for _, s := range senders {
		s.suspect(err)
	}
	for _, p := range pubs {
		p.suspect(err)
	}
}

// suspect gives the producer up unless it answers what it has.
func (s *sender) suspect(answer error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := s.now
	if i == nil || len(i.open) == 0 {
		return
	}
	asked := maps.Clone(i.open)
	time.AfterFunc(refusalWait, func() {
		s.mu.Lock()
		silent := false
		for c := range asked {
			if _, open := i.open[c]; open {
				silent = true
			}
		}
		if silent {
			i.refused = &refusedError{answer: answer}
		}
		s.mu.Unlock()
		if silent {
			s.discard(i)
		}
	})
}

// convict gives a producer up that has sent one message alone, which was refused.
func (s *sender) convict(i *incarnation, answer error) {
	s.mu.Lock()
	i.refused = &refusedError{answer: answer, alone: true}
	s.mu.Unlock()
	s.broker.start(func() { s.discard(i) }) // this is the connection's goroutine, which a close would wait for
}

// errNoTurn says that others were sent alone for all the time that there was.
var errNoTurn = errors.New("timed out waiting to resend the message alone")

// one sends a message of which it is not known whether it was refused, with no
// other beside it, and waits for the answer until ctx ends; for its turn until patience ends.
func (s *sender) one(ctx, patience context.Context, m *client.ProducerMessage) error {
	apart := s.aside()
	select {
	case apart.turnOfOne <- struct{}{}:
		defer func() { <-apart.turnOfOne }()
	case <-patience.Done():
		return fmt.Errorf("pulsar: topic %q: %w: %w: %w", s.topic(), errNoTurn, settle.ErrUnconfirmed, context.Cause(patience))
	}
	if err := s.refusal(m); err != nil && !wasRefused(err) { // known since it began to wait
		return err
	}
	sent := apart.send(ctx, []*client.ProducerMessage{m})
	if !sent.wait(ctx) {
		apart.unanswered(sent)
		return s.unconfirmed(ctx)
	}
	_, err := sent.answer(0)
	if said(err, wire.NotAllowed, saidMessageSize) && s.options.CompressionType == client.NoCompression {
		s.large.Store(&largeMessage{size: sizeOf(m), until: time.Now().Add(largeFor), err: err})
	}
	return err
}

// largeMessage is one that was refused for its size. Others that are as large are refused unsent: each would cost a producer, and
// what is under way on it.
type largeMessage struct {
	size  int
	until time.Time // then one is tried again: the policy may have changed
	err   error
}

const largeFor = time.Second

// asLarge is why a message is refused unsent; nil: it is not.
func (s *sender) asLarge(m *client.ProducerMessage) error {
	if large := s.large.Load(); large != nil && sizeOf(m) >= large.size && time.Now().Before(large.until) {
		return large.err
	}
	return nil
}

// aside is a sender to the same topic for one message at a time.
func (s *sender) aside() *sender {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.apart == nil {
		options := s.options
		options.DisableBatching, options.BatchingMaxMessages, options.BatcherBuilderType = true, 0, client.DefaultBatchBuilder
		s.apart = newSender(s.broker, options)
		s.apart.turnOfOne = make(chan struct{}, 1)
		s.apart.closed, s.apart.copying = s.closed, s.copying
	}
	return s.apart
}
