package rabbit

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file looks at a queue before and while it is consumed: what it really is, if somebody else declared it, and
// whether copies can be made of its messages.

// memory is what a source keeps from one session to the next.
type memory struct {
	// seen is set once a session was open: then a queue that is missing may
	// come back, and is no mistake in the settings.
	seen atomic.Bool
	// timedOut is set once the server may have ended a session for a delivery that waited too long for its turn.
	timedOut atomic.Bool
	// snoozeRejected is set once the rejected copy of a snoozed message was reported.
	snoozeRejected atomic.Bool

	facts atomic.Pointer[facts] // of a queue that was declared elsewhere; nil: not asked, or asked before it went
	told  atomic.Pointer[facts] // those that the user was told of last

	mu     sync.Mutex           // guards what follows
	waits  map[string]time.Time // the wait queues in use, and when messages were seen there last
	copies *sender              // sends the copies; nil before the first session
}

// sender is what sends the copies of a source that has no publisher for them. Each has its own, since a server may take nothing more on a channel while
// one queue of those it leads to has no majority.
func (m *memory) sender(b *Broker) *sender {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.copies == nil {
		m.copies = newSender(b, defaultWindow)
	}
	return m.copies
}

// news returns what the queue is, if that is not what the user was told last, and takes note that it is told now; else nil.
func (m *memory) news() *facts {
	f := m.facts.Load()
	if reflect.DeepEqual(m.told.Swap(f), f) {
		return nil
	}
	return f
}

const streamKind = "stream"

// isQuorum reports whether the queue is a quorum queue, as far as we know.
func (s *settings) isQuorum() bool {
	if f := s.memory.facts.Load(); f != nil && f.kind != "" {
		return f.kind == Quorum.String()
	}
	return s.quorum
}

// single reports whether the queue has a single active consumer, as far as we know: the server gives it to somebody else as soon as that ends.
func (s *settings) single() bool {
	f := s.memory.facts.Load()
	return s.with.SingleActiveConsumer || f != nil && f.single
}

// ordered reports whether a new session ends with an ordered handover.
func (s *settings) ordered(server version) bool {
	f := s.memory.facts.Load()
	hidden := s.unsure() || f != nil && f.inferred
	return keepsOrder(s.single(), hidden, s.isQuorum() && !server.atLeast(4, 3))
}

// unsure reports whether only deliveries can show what the queue is.
func (s *settings) unsure() bool {
	f := s.memory.facts.Load()
	return !s.declare && (f == nil || f.kind == "")
}

// look refuses at the start what would lose messages or never settle them.
func (o *opening) look(ctx context.Context) error {
	if err := o.lookAtQueue(ctx); err != nil {
		return err
	}
	if o.memory.seen.Load() || !o.copies() {
		return nil
	}
	if err := o.lookAtNeighbours(ctx); err != nil {
		return err
	}
	return o.lookAtCopies(ctx)
}

// inspectQueue finds out what the queue is.
func (o *opening) lookAtQueue(ctx context.Context) error {
	known := o.memory.facts.Load()
	if o.declare || known != nil && known.kind != streamKind {
		return nil
	}
	f, err := o.at.ask(ctx, o.queue)
	if err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	if f.guessed && o.quorum { // taking it for a classic queue would spend attempts on every return
		f.kind = Quorum.String()
	}
	if f.kind == "" && known != nil { // a delivery had shown it
		stream, err := o.isStream(ctx)
		switch {
		case err != nil:
			return err
		case stream:
			f.kind = streamKind
		}
	}
	o.memory.facts.Store(&f)
	if f.kind == streamKind {
		return o.streamError()
	}
	return nil
}

func (s *settings) streamError() error {
	return s.refuse("Queue", "it is a stream, which neither removes acknowledged messages nor redelivers rejected ones", "consume a quorum or classic queue, or use a stream client")
}

// isStream asks without the right to configure the queue: a stream refuses basic.get, by ending the connection.
func (s *settings) isStream(ctx context.Context) (bool, error) {
	own := newLink(s.broker, "asking")
	defer own.close(ctx)
	at := s.broker.declarer(own)
	err := at.do(ctx, func(ch *amqp.Channel) error {
		d, ok, err := ch.Get(s.queue, false)
		if ok {
			err = d.Nack(false, true)
		}
		return err
	})
	switch {
	case isCode(err, amqp.NotImplemented):
		return true, nil
	case isCode(err, amqp.ResourceLocked): // a quorum queue with a single active consumer
		return false, nil
	case err != nil:
		return false, fmt.Errorf("%s: %w", s.name(), err)
	}
	return false, nil
}

// lookAtCopies refuses to start if the server lets us publish no copy. It sends, to each exchange that copies go
// to, a message that no queue takes.
func (o *opening) lookAtCopies(ctx context.Context) error {
	by := o.publisher()
	if by.broker.blocked() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, openGrace) // an alarm that we do not know of yet
	defer cancel()
	s := newSender(by.broker, 1)
	defer func() {
		if p, ok := s.pipes.current(); ok {
			p.discard()
		}
	}()
	out := []outgoing{{}}
	if _, exchange := o.delay.(DelayedExchange); exchange {
		out = append(out, outgoing{exchange: delayExchange(o.queue)})
	}
	s.publish(ctx, out, copies)
	for i := range out {
		var config *settle.ConfigError
		if !errors.As(out[i].err, &config) {
			continue // taken, or nobody answers: then copies wait, and that is told
		}
		refused := *config
		refused.Source = o.name()
		if out[i].by != nil {
			refused.Setting = o.copiedFor()
			refused.Reason = "it requires republishing messages, and " + config.Reason
		}
		return &refused
	}
	return nil
}

// copiedFor is the setting that asks for copies.
func (s *settings) copiedFor() string {
	switch {
	case s.place() == settle.DelayBySource:
		return "Delay"
	case s.reg.DeadLetter != "":
		return "DeadLetter"
	default:
		return "MaxAttempts"
	}
}

// shownStream ends a session whose messages look like those of a stream, if the server says that it is one.
func (c *consumer) shownStream(ctx context.Context) error {
	stream, err := c.settings.isStream(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", settle.ErrSessionLost, err)
	case stream:
		c.settings.memory.facts.Store(&facts{kind: streamKind})
		return c.settings.streamError()
	}
	c.recv.notStream = true
	return nil
}

// shown takes from a delivery what the queue is, if the server did not say. A message that comes again has the
// server's counts on a quorum queue, and on no other.
func (c *consumer) shown(native *amqp.Delivery) {
	_, counted := native.Headers[deliveryCountHeader]
	if _, acquired := native.Headers[acquiredCountHeader]; c.ch.server.atLeast(4, 3) {
		counted = acquired
	}
	c.recv.typeUnknown = false
	if counted == c.policy.quorum.Load() {
		return
	}
	c.policy.quorum.Store(counted)
	f := facts{kind: Classic.String(), inferred: true}
	if counted {
		f.kind = Quorum.String()
	}
	c.settings.memory.facts.Store(&f)
	c.settings.memory.told.Store(&f)
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, ID: native.MessageId, Err: c.settings.otherKind(c.ch.server)})
}

// otherKind says what it means that the queue is not what the source's type says; nil: it is.
func (s *settings) otherKind(server version) error {
	switch quorum := s.isQuorum(); {
	case quorum == s.quorum:
		return nil
	case quorum:
		told := "rabbit: this is a quorum queue: the server counts failures, and Delivery.Attempt includes them"
		if server.atLeast(4, 0) {
			told += "; " + s.serversLimit()
		}
		return errors.New(told + "; use rabbit.QuorumQueue")
	default:
		return errors.New("rabbit: this is a classic queue: the server counts no retries or crashes, so Delivery.Attempt stays 1; use rabbit.ClassicQueue")
	}
}

// serversLimit says after how many failures a server from 4.0 on gives up a message of a quorum queue that was declared
// elsewhere.
func (s *settings) serversLimit() string {
	f := s.memory.facts.Load()
	where := "is dropped (or dead-lettered, if a policy sets a dead-letter exchange)"
	if f != nil && f.deadLetter != nil {
		where = "goes to the queue's dead-letter exchange"
	}
	switch {
	case f == nil || !f.limited:
		return "unless it was declared with another x-delivery-limit, a message " + where + " after 20 failures"
	case f.limit == noLimit:
		return "it has no x-delivery-limit, so unless a policy sets one, a message " + where + " after the server's default of 20 failures"
	case f.limit < 0:
		return "it has no delivery limit"
	default:
		return fmt.Sprintf("a message %s after %d failures (x-delivery-limit)", where, f.limit)
	}
}
