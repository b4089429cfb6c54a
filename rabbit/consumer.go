package rabbit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// shortTimeout bounds waits that should end quickly, such as the clean-up after a failed Open.
const shortTimeout = 2 * time.Second

// consumer is one session: a channel on which one queue is consumed. The runtime owns it from Open
// to Close, and opens a new one after a loss. Delivery tags belong to the channel, so a delivery is
// settled by the session that received it or not at all.
//
// The automatic recovery of amqp091-go is never enabled. It would reopen the channel and restart
// its tags, so that the ack of an old delivery would settle another message.
type consumer struct {
	settings *settings
	policy   policy
	traits   settle.Traits
	logger   *slog.Logger
	notify   func(settle.Notice)
	ch       *channel
	opened   time.Time
	ordered  bool // the queue has a single active consumer, or may have; see keepsOrder

	life        lifecycle
	chain       consumerChain
	window      window
	recv        receiveState
	outstanding openDeliveries
	acks        ackState
	copies      copyState
	snoozes     snoozeState
	early       earlyReturns
	background  background
	marker      *marker // nil without MaxCrashes

	policiesRead chan struct{} // closed once the management API has answered or failed, or if there is none
	warnBadCount sync.Once     // for a count header that is not a number
}

// receiveState is the state for reading deliveries. Receive uses it first, and Stop, stranded and
// Close take it over.
type receiveState struct {
	mu          sync.Mutex  // guards the fields below; held for the whole of each of those calls
	spare       *delivery   // allocated for the next delivery
	batch       []*delivery // of the current Receive
	lastTag     uint64      // of the latest delivery; 0 before the first
	typeUnknown bool        // the queue's type may differ from the source's
	notStream   bool        // the server confirmed that the queue is not a stream
	started     bool        // Receive was called
	cancelSent  bool        // basic.cancel was sent or attempted
	stopTag     uint64      // lastTag when the runtime first asked for stranded messages
}

func newConsumer(s *settings, ch *channel) *consumer {
	_, usesWaitQueue := s.delay.(WaitQueue)
	c := &consumer{
		settings:   s,
		policy:     s.policy(ch.server),
		traits:     s.traits(ch.server),
		logger:     s.reg.Logger,
		notify:     s.reg.Notify,
		ch:         ch,
		opened:     time.Now(),
		ordered:    s.ordered(ch.server),
		life:       newLifecycle(),
		chain:      consumerChain{turn: make(chan struct{}, 1)},
		recv:       receiveState{typeUnknown: s.typeUnknown()},
		acks:       ackState{each: s.ackEach, turn: make(chan struct{}, 1)},
		copies:     copyState{publisher: s.publisher(), targets: newCopyTargets(s), usesWaitQueue: usesWaitQueue},
		snoozes:    snoozeState{retained: make(chan struct{}, 1)},
		background: newBackground(s.broker),

		policiesRead: make(chan struct{}),
	}
	c.window.init(s, ch.server)
	c.policy.fallbackQueue = s.reg.FallbackDeadLetter
	c.copies.fallback = backend.NewFallback(&s.reg, s.declareFallback)
	c.traits.ServerDeadLetters = c.serverMayKeep
	c.traits.UntilClose = c.ordered
	if s.isQuorum() || c.recv.typeUnknown {
		c.traits.Stranded = c.stranded
	}
	return c
}

// Traits implements [settle.Consumer].
func (c *consumer) Traits() settle.Traits { return c.traits }

// errStopped ends a Receive during Stop.
var errStopped = errors.New("rabbit: the consumer was stopped")

// Receive implements [settle.Consumer].
func (c *consumer) Receive(ctx context.Context, buf []*settle.Delivery) (n int, err error) {
	c.recv.mu.Lock()
	defer c.recv.mu.Unlock()
	c.recv.started = true
	for n == 0 && err == nil && len(buf) > 0 { // early returns are filtered out, so a read may yield nothing
		if c.stopped() {
			return 0, errStopped
		}
		n, err = c.receive(ctx, buf)
	}
	return n, err
}

func (c *consumer) receive(ctx context.Context, buf []*settle.Delivery) (n int, err error) {
	c.recv.batch = c.recv.batch[:0]
	from := c.chain.current.Load()
	for len(c.recv.batch) < len(buf) {
		if c.recv.spare == nil {
			c.recv.spare = new(delivery)
		}
		open := false
		if len(c.recv.batch) == 0 {
			stalled := c.window.startStall(c.chain.newest.Load())
			select {
			case c.recv.spare.native, open = <-from.deliveries:
			case <-c.life.stopping:
			case <-c.snoozes.retained:
				return c.redeliverSnoozed(buf), nil
			case <-stalled:
				c.widen()
				continue
			case <-ctx.Done():
				return 0, ctx.Err()
			}
			if stalled != nil {
				c.window.endStall()
			}
		} else {
			select {
			case c.recv.spare.native, open = <-from.deliveries:
			default:
				return c.fillChecked(ctx, buf)
			}
		}
		if !open {
			if next := c.nextConsumer(from); next != nil {
				from = next
				continue
			}
			return c.fill(buf), c.receiveError()
		}
		c.recv.spare.from = from
		c.recv.batch = append(c.recv.batch, c.recv.spare)
		c.recv.spare = nil
	}
	return c.fillChecked(ctx, buf)
}

// fillChecked is fill, but fails if the queue turns out to be a stream.
func (c *consumer) fillChecked(ctx context.Context, buf []*settle.Delivery) (int, error) {
	if c.recv.typeUnknown && !c.recv.notStream {
		if _, hasOffset := c.recv.batch[0].native.Headers["x-stream-offset"]; hasOffset {
			if err := c.rejectStream(ctx); err != nil {
				return 0, err
			}
		}
	}
	return c.fill(buf), nil
}

// fill records the received batch as open deliveries and writes them to buf. It leaves out messages
// whose delay is not over.
func (c *consumer) fill(buf []*settle.Delivery) int {
	now := time.Since(c.opened)
	for _, d := range c.recv.batch {
		d.received = now
		c.accept(d)
	}
	c.outstanding.add(c.recv.batch)
	c.window.noteDelivery()
	if c.chain.nextPrefetch.Load() > 0 { // now, before a settlement frees a slot
		c.replaceConsumer(c.background.ctx)
	}
	n := 0
	for _, d := range c.replaceNearLimit(c.recv.batch) {
		if !d.Due.IsZero() && c.traits.Delay == settle.DelayBySource { // otherwise the runtime holds it
			c.deferEarly(d)
			continue
		}
		if c.pacesReturn(d) {
			continue
		}
		buf[n] = &d.Delivery
		n++
	}
	clear(c.recv.batch)
	return n
}

// accept decodes a received delivery and counts it against its consumer's prefetch.
func (c *consumer) accept(d *delivery) {
	c.requeueSkipped(d.native.DeliveryTag)
	if c.recv.typeUnknown && d.native.Redelivered {
		c.inferQueueType(&d.native)
	}
	c.decode(d)
	d.from.unsettled.Add(1)
}

// requeueSkipped nacks the tags between the previous delivery and tag. amqp091-go drops deliveries
// for a cancelled consumer, and a later multiple ack would settle them unhandled.
func (c *consumer) requeueSkipped(tag uint64) {
	for unseen := c.recv.lastTag + 1; c.recv.lastTag > 0 && unseen < tag; unseen++ {
		_ = c.ch.Nack(unseen, false, true) // on failure the channel is closed, which requeues it too
	}
	c.recv.lastTag = tag
}

// decode fills in the settle.Delivery that the runtime and the handler see.
func (c *consumer) decode(d *delivery) {
	native := &d.native
	d.owner = c
	unfoldHeaders(native.Headers)
	if err := malformed(native.Headers, c.policy.queue); err != nil {
		d.MarkMalformed(err)
	}
	var invalid any
	d.counts, invalid = countsOf(native, c.policy.queue, c.policy.countHeader, c.policy.quorum.Load(), c.policy.limit)
	if invalid != nil {
		c.warnBadCount.Do(func() {
			c.logger.Warn("rabbit: ignoring an attempt count that is not a whole number",
				"header", c.policy.countHeader, "type", fmt.Sprintf("%T", invalid), "id", native.MessageId)
		})
	}
	c.countReturns(d)
	d.counts.interruptions = c.policy.countsCrashes
	d.Crashes = c.policy.takeCrashes(d)
	d.ID = native.MessageId
	d.Key = c.policy.key(native)
	d.Body = native.Body
	d.Headers = settle.Headers(native.Headers)
	d.Attempt = d.counts.attempt()
	d.Snoozes = takeSnoozes(native.Headers, c.policy.queue)
	d.Published = native.Timestamp
	d.Expires = c.deadline(d)
	d.Due = dueOf(native, c.traits.Delay)
	d.CorrelationID = native.CorrelationId
	d.Type = native.Type
	d.ContentType = native.ContentType
	d.ContentEncoding = native.ContentEncoding
	d.ReplyTo = native.ReplyTo
	d.Native = d
}

// receiveError returns the reason why the deliveries have ended.
func (c *consumer) receiveError() error {
	if c.stopped() {
		return errStopped
	}
	timer := time.NewTimer(shortTimeout)
	defer timer.Stop()
	select {
	case <-c.life.lost:
		return c.life.lostErr
	case <-timer.C:
		return fmt.Errorf("rabbit: %w: the delivery stream closed", settle.ErrSessionLost)
	}
}
