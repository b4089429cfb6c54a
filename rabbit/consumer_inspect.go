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

// This file inspects a queue before and while it is consumed: its real type if it was declared
// elsewhere, and whether its messages can be copied.

// sourceState is the state that a source keeps across sessions. It is a field of the source.
type sourceState struct {
	// everOpened is set by the first session. After that a missing queue is a temporary failure, and
	// not a configuration error.
	everOpened atomic.Bool
	// declaredByOperator is set if Prepare has found the queues, but may not declare them.
	declaredByOperator atomic.Bool
	// timedOut is set once a session may have ended because of the consumer timeout.
	timedOut atomic.Bool
	// snoozeRejected is set once the rejected copy of a snoozed message was reported.
	snoozeRejected atomic.Bool
	// topicsDenied is set once missing topic permissions were reported.
	topicsDenied atomic.Bool
	// replacedNearLimit is set once a copy that avoids the delivery limit was logged.
	replacedNearLimit atomic.Bool
	// noCrashQueue is when Depth last found no crash queue, or nil.
	noCrashQueue atomic.Pointer[time.Time]

	info     atomic.Pointer[queueInfo]     // of a queue declared elsewhere; nil until it is probed
	reported atomic.Pointer[queueInfo]     // the info that warnings were last reported for
	shown    atomic.Pointer[shownQueue]    // the queue as the management API last showed it, or nil
	timeouts atomic.Pointer[shownTimeouts] // nil until the management API has answered

	silent          silentTargets
	keepaliveFailed lastTime

	mu     sync.Mutex           // guards the fields below
	waits  map[string]time.Time // the wait queues in use, and when each last had messages
	copies *sender              // sends the copies; nil before the first session
}

// sender returns the sender for a source without a RetryPublisher. Each source has its own, because
// one destination without a majority can block a whole channel.
func (m *sourceState) sender(b *Broker) *sender {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.copies == nil {
		m.copies = newSender(b, defaultWindow)
	}
	return m.copies
}

// unreported returns the queue's info if it has changed since the previous call, and otherwise nil.
func (m *sourceState) unreported() *queueInfo {
	f := m.info.Load()
	if reflect.DeepEqual(m.reported.Swap(f), f) {
		return nil
	}
	return f
}

const streamKind = "stream"

// isQuorum reports whether the queue is a quorum queue, as far as we know.
func (s *settings) isQuorum() bool {
	if f := s.state.info.Load(); f != nil && f.kind != "" {
		return f.kind == Quorum.String()
	}
	return s.quorum
}

// singleActive reports whether the queue is known to have a single active consumer.
func (s *settings) singleActive() bool {
	f := s.state.info.Load()
	return s.queueSettings.SingleActiveConsumer || f != nil && f.singleActive
}

// ordered reports whether a new session ends with an ordered handover.
func (s *settings) ordered(server version) bool {
	f := s.state.info.Load()
	hidden := s.typeUnknown() || f != nil && f.inferred
	return keepsOrder(s.singleActive(), hidden, s.isQuorum() && !server.atLeast(4, 3))
}

// typeUnknown reports whether only a delivery can reveal the queue's type.
func (s *settings) typeUnknown() bool {
	f := s.state.info.Load()
	return !s.ownsQueue() && (f == nil || f.kind == "")
}

// inspect rejects a setup that would lose messages or never settle them.
func (o *opening) inspect(ctx context.Context) error {
	if err := o.inspectQueue(ctx); err != nil {
		return err
	}
	if err := o.checkSingleActive(); err != nil {
		return err
	}
	if err := o.inspectTimeout(ctx); err != nil {
		return err
	}
	if err := o.inspectRoute(ctx); err != nil {
		return err
	}
	if o.state.everOpened.Load() || !o.needsCopies() {
		return nil
	}
	if err := o.inspectRelated(ctx); err != nil {
		return err
	}
	return o.checkCanPublish(ctx)
}

// checkSingleActive rejects Settings.SingleActiveConsumer for a queue that is known to lack it.
func (s *settings) checkSingleActive() error {
	if f := s.state.info.Load(); !s.queueSettings.SingleActiveConsumer || f == nil || !f.lacksSingleActive() {
		return nil
	}
	return s.configError("Settings.SingleActiveConsumer", "the queue exists without x-single-active-consumer, so several consumers would be active",
		"remove the setting; or drain and delete the queue, and give its Settings to every process that calls Prepare")
}

// inspectQueue probes a queue that was declared elsewhere, and rejects a stream.
func (o *opening) inspectQueue(ctx context.Context) error {
	known := o.state.info.Load()
	// With UseExisting, the queue may have been replaced by one of another type since the last session.
	if o.ownsQueue() || known != nil && known.kind != streamKind && !o.useExisting {
		return nil
	}
	f, err := o.decl.probeQueue(ctx, o.queue)
	if err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	switch {
	case f.guessed && o.useExisting: // the source's type says nothing about the queue
		f.kind = ""
	case f.guessed && o.quorum: // taking it for a classic queue would spend attempts on every return
		f.kind = Quorum.String()
	}
	if f.kind == "" && known != nil && known.kind == streamKind {
		stream, err := o.isStream(ctx)
		switch {
		case err != nil:
			return err
		case stream:
			f.kind = streamKind
		}
	}
	o.state.info.Store(&f)
	if f.kind == streamKind {
		return o.streamError()
	}
	return o.checkOverflow(&f)
}

func (s *settings) streamError() error {
	return s.configError("Queue", "it is a stream, which neither removes acknowledged messages nor redelivers rejected ones", "consume a quorum or classic queue, or use a stream client")
}

// isStream needs no configure permission. It uses a separate connection, because a stream answers
// basic.get by closing the connection.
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

// checkCanPublish fails if the server would reject every copy. It publishes an unroutable message to
// each exchange that copies use.
func (o *opening) checkCanPublish(ctx context.Context) error {
	by := o.publisher()
	if by.broker.blocked() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, shortTimeout) // the server may have an alarm that it has not announced yet
	defer cancel()
	s := newSender(by.broker, 1)
	defer s.closeChannel()
	out := []outgoing{{}}
	if _, exchange := o.delay.(DelayedExchange); exchange {
		out = append(out, outgoing{exchange: delayExchange(o.queue)})
	}
	if l, ok := asLevels(o.delay); ok {
		out = append(out, outgoing{exchange: levelName(o.queue, l.levels()-1)}) // one level stands for all
	}
	s.publish(ctx, out, fromSource)
	for i := range out {
		var config *settle.ConfigError
		if !errors.As(out[i].err, &config) {
			continue // accepted or unanswered; copies that have to wait are reported later
		}
		refused := *config
		refused.Source = o.name()
		if out[i].rejectedBy != nil {
			refused.Setting = o.copiedFor()
			refused.Reason = "it requires republishing messages, and " + config.Reason
		}
		return &refused
	}
	return nil
}

// copiedFor names the setting that requires copies.
func (s *settings) copiedFor() string {
	switch {
	case s.delayPlace() == settle.DelayBySource:
		return "Delay"
	case s.reg.DeadLetter != "":
		return "DeadLetter"
	case s.useExisting:
		return "UseExisting"
	default:
		return "MaxAttempts"
	}
}

// rejectStream is called when a delivery looks as if it came from a stream. It ends the session if
// the server confirms that.
func (c *consumer) rejectStream(ctx context.Context) error {
	stream, err := c.settings.isStream(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", settle.ErrSessionLost, err)
	case stream:
		c.settings.state.info.Store(&queueInfo{kind: streamKind})
		return c.settings.streamError()
	}
	c.recv.notStream = true
	return nil
}

// inferQueueType corrects the queue's type from a redelivered message, if the server did not reveal
// it. Only a quorum queue adds its count headers to such a message.
func (c *consumer) inferQueueType(native *amqp.Delivery) {
	_, counted := native.Headers[deliveryCountHeader]
	if c.ch.server.atLeast(4, 3) {
		_, counted = native.Headers[acquiredCountHeader]
	}
	c.recv.typeUnknown = false
	if counted == c.policy.quorum.Load() {
		return
	}
	c.policy.quorum.Store(counted)
	f := queueInfo{kind: Classic.String(), inferred: true}
	if counted {
		f.kind = Quorum.String()
	}
	c.settings.state.info.Store(&f)
	c.settings.state.reported.Store(&f)
	if c.settings.useExisting { // it accepts both types
		return
	}
	c.notify(settle.Notice{Kind: settle.NoticeWeakened, ID: native.MessageId, Err: c.settings.typeMismatch()})
}

// typeMismatch returns a warning if the queue's type differs from the source's, and otherwise nil.
func (s *settings) typeMismatch() error {
	switch quorum := s.isQuorum(); {
	case quorum == s.quorum:
		return nil
	case quorum:
		return errors.New("rabbit: this is a quorum queue: the server counts failures, and Delivery.Attempt includes them; use rabbit.QuorumQueue")
	default:
		return errors.New("rabbit: this is a classic queue: the server counts no retries or crashes, so Delivery.Attempt stays 1; use rabbit.ClassicQueue")
	}
}
