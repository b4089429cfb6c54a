package rabbit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// openGrace bounds the clean-up after an Open that failed.
const openGrace = 2 * time.Second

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

	life    lifecycle
	intake  intake
	window  window
	recv    receiveState
	open    openDeliveries
	acks    ackState
	copies  copyState
	snoozes snoozeState
	early   early
	beside  background

	warnBadCount     sync.Once // for a count header that is not a number
	warnNoDeadLetter sync.Once // for a dead letter without a dead-letter queue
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
		settings: s,
		policy:   s.policy(ch.server),
		traits:   s.traits(ch.server),
		logger:   s.reg.Logger,
		notify:   s.reg.Notify,
		ch:       ch,
		opened:   time.Now(),
		ordered:  s.ordered(ch.server),
		life:     newLifecycle(),
		intake:   intake{turn: make(chan struct{}, 1)},
		recv:     receiveState{typeUnknown: s.unsure()},
		acks:     ackState{each: s.ackEach, turn: make(chan struct{}, 1)},
		copies:   copyState{publisher: s.publisher(), targets: newCopyTargets(s), usesWaitQueue: usesWaitQueue},
		snoozes:  snoozeState{retained: make(chan struct{}, 1)},
		beside:   newBackground(s.broker),
	}
	c.window.init(s, ch.server)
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
	for n == 0 && err == nil && len(buf) > 0 { // what came too early is not handed on
		if c.stopped() {
			return 0, errStopped
		}
		n, err = c.receive(ctx, buf)
	}
	return n, err
}

func (c *consumer) receive(ctx context.Context, buf []*settle.Delivery) (n int, err error) {
	c.recv.batch = c.recv.batch[:0]
	from := c.intake.now.Load()
	for len(c.recv.batch) < len(buf) {
		if c.recv.spare == nil {
			c.recv.spare = new(delivery)
		}
		open := false
		if len(c.recv.batch) == 0 {
			narrow := c.window.narrow(c.intake.last.Load())
			select {
			case c.recv.spare.native, open = <-from.deliveries:
			case <-c.life.stopping:
			case <-c.snoozes.retained:
				return c.redeliverSnoozed(buf), nil
			case <-narrow:
				c.widen()
				continue
			case <-ctx.Done():
				return 0, ctx.Err()
			}
			if narrow != nil {
				c.window.went()
			}
		} else {
			select {
			case c.recv.spare.native, open = <-from.deliveries:
			default:
				return c.give(ctx, buf)
			}
		}
		if !open {
			if next := c.follow(from); next != nil {
				from = next
				continue
			}
			return c.hand(buf), c.ended()
		}
		c.recv.spare.from = from
		c.recv.batch = append(c.recv.batch, c.recv.spare)
		c.recv.spare = nil
	}
	return c.give(ctx, buf)
}

// give fills buf with what was received, unless it shows that nothing of this queue can be settled.
func (c *consumer) give(ctx context.Context, buf []*settle.Delivery) (int, error) {
	if c.recv.typeUnknown && !c.recv.notStream {
		if _, looks := c.recv.batch[0].native.Headers["x-stream-offset"]; looks {
			if err := c.shownStream(ctx); err != nil {
				return 0, err
			}
		}
	}
	return c.hand(buf), nil
}

// hand fills buf with what was received.
func (c *consumer) hand(buf []*settle.Delivery) int {
	now := time.Since(c.opened)
	for _, d := range c.recv.batch {
		d.received = now
		c.accept(d)
	}
	c.open.add(c.recv.batch)
	c.window.takes()
	if c.intake.wanted.Load() > 0 { // before any of these is settled
		c.renew(c.beside.ctx)
	}
	n := 0
	for _, d := range c.recv.batch {
		if c.policy.delay != nil && remaining(&d.native) > 0 {
			c.sendBack(d)
			continue
		}
		buf[n] = &d.Delivery
		n++
	}
	clear(c.recv.batch)
	return n
}

// accept takes note of a delivery that was read from its stream.
func (c *consumer) accept(d *delivery) {
	c.returnUnseen(d.native.DeliveryTag)
	if c.recv.typeUnknown && d.native.Redelivered {
		c.shown(&d.native)
	}
	c.read(d)
	d.from.open.Add(1)
}

// returnUnseen gives back what the server has sent between the last delivery and that with the tag, and nobody has seen: the client library drops what comes
// for a consumer that has ended. An ack with multiple would settle it.
func (c *consumer) returnUnseen(tag uint64) {
	for unseen := c.recv.lastTag + 1; c.recv.lastTag > 0 && unseen < tag; unseen++ {
		_ = c.ch.Nack(unseen, false, true) // if it fails the channel has ended, and all that is unsettled goes back
	}
	c.recv.lastTag = tag
}

// read fills in what the runtime and the handler see of a delivery.
func (c *consumer) read(d *delivery) {
	native := &d.native
	d.owner = c
	var odd any
	d.counts, odd = countsOf(native, c.policy.queue, c.policy.countHeader, c.policy.quorum.Load(), c.policy.limit)
	if odd != nil {
		c.warnBadCount.Do(func() {
			c.logger.Warn("rabbit: ignoring an attempt count that is not a whole number",
				"header", c.policy.countHeader, "type", fmt.Sprintf("%T", odd), "id", native.MessageId)
		})
	}
	d.ID = native.MessageId
	d.Key = c.policy.key(native)
	d.Body = native.Body
	d.Headers = settle.Headers(native.Headers)
	d.Attempt = d.counts.attempt()
	d.Snoozes = takeSnoozes(native.Headers, c.policy.queue)
	d.Published = native.Timestamp
	d.Expires = c.policy.expires(native.Headers)
	d.CorrelationID, d.Type, d.ContentType = native.CorrelationId, native.Type, native.ContentType
	d.ContentEncoding, d.ReplyTo = native.ContentEncoding, native.ReplyTo
	d.Native = d
}

// ended says why there are no more deliveries.
func (c *consumer) ended() error {
	if c.stopped() {
		return errStopped
	}
	timer := time.NewTimer(openGrace)
	defer timer.Stop()
	select {
	case <-c.life.lost:
		return c.life.lostErr
	case <-timer.C:
		return fmt.Errorf("rabbit: %w: the delivery stream closed", settle.ErrSessionLost)
	}
}
