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

// This file identifies messages that the broker rejects because of a topic policy, such as the maximum
// size or delay.
//
// The library only logs such a rejection, without naming the message, and the affected producer then
// receives no more confirmations. So after a rejection, every producer with unconfirmed sends is
// watched. If the sends stay unconfirmed, the producer is discarded and its messages are resent one at
// a time by an isolated sender. That sender has its own library client and log, so a rejection there
// identifies the message and is final.
//
// If the library's log text changes, the producer is discarded after the operation timeout instead,
// and the cause stays unknown.

// rejectionWait is how long a producer has, after a rejection, to confirm its earlier sends.
const rejectionWait = 300 * time.Millisecond

// rejectionError is the broker's rejection of a message.
type rejectionError struct {
	cause      error // the broker's error, as the library formats it
	identified bool  // this message was rejected; otherwise it is one of several suspects
}

func (e *rejectionError) Error() string { return "rejected by the broker: " + e.cause.Error() }
func (e *rejectionError) Unwrap() error { return e.cause }

// maybeRejected reports whether the message is one of several, of which the broker rejected one.
func maybeRejected(err error) bool {
	var refused *rejectionError
	return errors.As(err, &refused) && !refused.identified
}

// onRejection notifies every sender that the broker has rejected an unidentified message.
func (b *Broker) onRejection(err error) {
	b.mu.Lock()
	senders := slices.Collect(maps.Values(b.senders))
	pubs := slices.Collect(maps.Keys(b.pubs))
	b.mu.Unlock()
	for _, s := range senders {
		s.suspect(err)
	}
	for _, p := range pubs {
		p.suspect(err)
	}
}

// suspect discards the producer unless its pending sends are answered within rejectionWait.
func (s *sender) suspect(answer error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := s.current
	if i == nil || len(i.pending) == 0 {
		return
	}
	asked := maps.Clone(i.pending)
	time.AfterFunc(rejectionWait, func() {
		s.mu.Lock()
		silent := false
		for c := range asked {
			if _, open := i.pending[c]; open {
				silent = true
			}
		}
		if silent {
			i.rejection = &rejectionError{cause: answer}
		}
		s.mu.Unlock()
		if silent {
			s.discard(i)
		}
	})
}

// rejectIsolated discards an isolated producer whose only message was rejected.
func (s *sender) rejectIsolated(i *producerState, answer error) {
	s.mu.Lock()
	i.rejection = &rejectionError{cause: answer, identified: true}
	s.mu.Unlock()
	s.broker.start(func() { s.discard(i) }) // Close would wait for this, the connection's goroutine
}

// errNoTurn is returned when other messages occupied the isolated sender until the deadline.
var errNoTurn = errors.New("timed out waiting to resend the message alone")

// sendIsolated resends a message that may have been rejected, with no other message in flight on its
// producer. It waits for its turn until turnCtx ends, and for the response until ctx ends.
func (s *sender) sendIsolated(ctx, turnCtx context.Context, m *client.ProducerMessage) error {
	isolated := s.isolatedSender()
	select {
	case isolated.isolatedSlot <- struct{}{}:
		defer func() { <-isolated.isolatedSlot }()
	case <-turnCtx.Done():
		return fmt.Errorf("pulsar: topic %q: %w: %w: %w", s.topic(), errNoTurn, settle.ErrUnconfirmed, context.Cause(turnCtx))
	}
	if err := s.checkSize(m); err != nil && !maybeRejected(err) { // learned while waiting for the turn
		return err
	}
	sent := isolated.send(ctx, []*client.ProducerMessage{m})
	if !sent.wait(ctx) {
		isolated.abandon(sent)
		return s.unconfirmed(ctx)
	}
	_, err := sent.answer(0)
	if hasServerError(err, wire.NotAllowed, msgMessageSize) && s.options.CompressionType == client.NoCompression {
		s.large.Store(&largeMessage{size: sizeOf(m), until: time.Now().Add(largeTTL), err: err})
	}
	return err
}

// largeMessage records a message that was rejected for its size. Messages that are at least as large
// fail without being sent, because each would cost a producer and its pending sends.
type largeMessage struct {
	size  int
	until time.Time // then one is sent again, because the policy may have changed
	err   error
}

const largeTTL = time.Second

// knownTooLarge returns the cached rejection if m is at least as large as that message, or else nil.
func (s *sender) knownTooLarge(m *client.ProducerMessage) error {
	if large := s.large.Load(); large != nil && sizeOf(m) >= large.size && time.Now().Before(large.until) {
		return large.err
	}
	return nil
}

// isolatedSender returns a sender to the same topic that sends one message at a time.
func (s *sender) isolatedSender() *sender {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isolated == nil {
		options := s.options
		options.DisableBatching = true
		options.BatchingMaxMessages = 0
		options.BatcherBuilderType = client.DefaultBatchBuilder
		s.isolated = newSender(s.broker, options)
		s.isolated.isolatedSlot = make(chan struct{}, 1)
		s.isolated.closed = s.closed
		s.isolated.copying = s.copying
		s.isolated.jobs = s.jobs
		s.isolated.needsTopic = s.needsTopic
	}
	return s.isolated
}
