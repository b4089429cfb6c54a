package rabbit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// openGrace bounds the clean-up after an Open that failed.
const openGrace = 2 * time.Second

// consumer is one session: one channel with one consumer on it. Its deliveries
// are settled on that channel or not at all; after a loss the runtime opens
// another, and the tags of this one die with it.
//
// The client's own recovery is never on: it would reopen this channel under the same value
// and begin its tags anew, so that an ack of an old delivery settles another.
type consumer struct {
	settings  *settings
	policy    policy
	traits    settle.Traits
	publisher copyPublisher
	queues    *copyTargets
	logger    *slog.Logger
	notify    func(settle.Notice)

	ch        *channel
	intake    intake
	window    window
	cancelled <-chan string // a token when the server has ended the consumer

	open openDeliveries
	each bool          // no ack with multiple
	turn chan struct{} // holds a token while a Settle call acks

	// receiving guards the next fields. Receive holds it; so do Stop and Close, which take over from it.
	receiving  sync.Mutex
	spare      *delivery   // for the next delivery
	got        []*delivery // of one Receive
	newest     uint64      // the tag of the last delivery; 0: there was none
	unsure     bool        // the queue may be of another type than the source says
	noStream   bool        // it is no stream, whatever its messages look like
	started    bool        // Receive was called
	cancelSent bool        // the consumer was cancelled, or that was tried
	stoppedAt  uint64      // newest, when the runtime first asked for stranded messages

	odd     sync.Once   // a count header that is none was logged
	lone    sync.Once   // a dead letter without a place to go was told
	blocked atomic.Bool // told that copies cannot be sent

	opened   time.Time
	snoozed  chan struct{} // holds a token when a snoozed delivery was retained
	snoozing sync.RWMutex  // read-locked while copies of snoozed messages are published, see cancel

	// How the session ends, see stop.go and handover.go.
	ordered     bool        // the queue has a single active consumer, or may have
	uncopyable  atomic.Bool // the copy of a released delivery failed
	lastChance  atomic.Bool // Close settles the retained deliveries
	withholding atomic.Bool // acks wait for Close, so that the server sends no more messages
	withheld    []*delivery // guarded by turn

	behind atomic.Int64 // settlement frames since the last cancel, after which the queue had all before it

	// What the session does beside what it is asked for.
	beside background
	early  early
	keeps  bool // its wait queues are kept from expiring

	stopOnce  sync.Once
	stopping  chan struct{} // closed by Stop
	closeOnce sync.Once
	closing   chan struct{} // closed by Close
	watched   chan struct{} // closed when watch has returned
	lost      chan struct{} // closed when the session was lost
	lostErr   error         // why; read after lost is closed
}

func newConsumer(s *settings, ch *channel) *consumer {
	_, keeps := s.delay.(WaitQueue)
	c := &consumer{
		settings:  s,
		policy:    s.policy(ch.server),
		traits:    s.traits(ch.server),
		publisher: s.publisher(),
		queues:    newCopyTargets(s),
		logger:    s.reg.Logger,
		notify:    s.reg.Notify,
		ch:        ch,
		intake:    intake{turn: make(chan struct{}, 1)},
		each:      s.ackEach,
		turn:      make(chan struct{}, 1),
		unsure:    s.unsure(),
		beside:    newBackground(s.broker),
		keeps:     keeps,
		ordered:   s.ordered(ch.server),
		opened:    time.Now(),
		snoozed:   make(chan struct{}, 1),
		stopping:  make(chan struct{}),
		closing:   make(chan struct{}),
		watched:   make(chan struct{}),
		lost:      make(chan struct{}),
	}
	c.window.init(s, ch.server)
	c.traits.UntilClose = c.ordered
	if s.isQuorum() || c.unsure {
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
	c.receiving.Lock()
	defer c.receiving.Unlock()
	c.started = true
	for n == 0 && err == nil && len(buf) > 0 { // what came too early is not handed on
		if c.stopped() {
			return 0, errStopped
		}
		n, err = c.receive(ctx, buf)
	}
	return n, err
}

func (c *consumer) receive(ctx context.Context, buf []*settle.Delivery) (n int, err error) {
	c.got = c.got[:0]
	from := c.intake.now.Load()
	for len(c.got) < len(buf) {
		if c.spare == nil {
			c.spare = new(delivery)
		}
		open := false
		if len(c.got) == 0 {
			narrow := c.window.narrow(c.intake.last.Load())
			select {
			case c.spare.native, open = <-from.deliveries:
			case <-c.stopping:
			case <-c.snoozed:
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
			case c.spare.native, open = <-from.deliveries:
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
		c.spare.from = from
		c.got = append(c.got, c.spare)
		c.spare = nil
	}
	return c.give(ctx, buf)
}

// give fills buf with what was received, unless it shows that nothing of this queue can be settled.
func (c *consumer) give(ctx context.Context, buf []*settle.Delivery) (int, error) {
	if c.unsure && !c.noStream {
		if _, looks := c.got[0].native.Headers["x-stream-offset"]; looks {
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
	for _, d := range c.got {
		d.received = now
		c.accept(d)
	}
	c.open.add(c.got)
	c.window.takes()
	if c.intake.wanted.Load() > 0 { // before any of these is settled
		c.renew(c.beside.ctx)
	}
	n := 0
	for _, d := range c.got {
		if c.policy.delay != nil && remaining(&d.native) > 0 {
			c.sendBack(d)
			continue
		}
		buf[n] = &d.Delivery
		n++
	}
	clear(c.got)
	return n
}

// accept takes note of a delivery that was read from its stream.
func (c *consumer) accept(d *delivery) {
	c.returnUnseen(d.native.DeliveryTag)
	if c.unsure && d.native.Redelivered {
		c.shown(&d.native)
	}
	c.read(d)
	d.from.open.Add(1)
}

// returnUnseen gives back what the server has sent between the last delivery and that with the tag, and nobody has seen: the client library drops what comes
// for a consumer that has ended. An ack with multiple would settle it.
func (c *consumer) returnUnseen(tag uint64) {
	for unseen := c.newest + 1; c.newest > 0 && unseen < tag; unseen++ {
		_ = c.ch.Nack(unseen, false, true) // if it fails the channel has ended, and all that is unsettled goes back
	}
	c.newest = tag
}

// read fills in what the runtime and the handler see of a delivery.
func (c *consumer) read(d *delivery) {
	native := &d.native
	d.owner = c
	var odd any
	d.counts, odd = countsOf(native, c.policy.queue, c.policy.countHeader, c.policy.quorum.Load(), c.policy.limit)
	if odd != nil {
		c.odd.Do(func() {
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
	case <-c.lost:
		return c.lostErr
	case <-timer.C:
		return fmt.Errorf("rabbit: %w: the delivery stream closed", settle.ErrSessionLost)
	}
}

// watch waits for the end of the session and tells of it: while the prefetch is full
// no Receive is under way that could.
func (c *consumer) watch() {
	defer close(c.watched)
	for cancelled := c.cancelled; c.lostErr == nil; {
		select {
		case <-c.ch.done:
			c.lostErr = c.ch.lost()
		case _, byServer := <-cancelled:
			if byServer {
				c.lostErr = errCancelled
				c.settings.memory.facts.Store(nil) // another may take its place
			}
			cancelled = nil // it closes with the channel
		case <-c.closing:
			return
		}
	}
	if timedOut(c.lostErr) {
		c.settings.memory.timedOut.Store(true)
	}
	close(c.lost)
	c.notify(settle.Notice{Kind: settle.NoticeLost, Err: c.lostErr})
}

// errCancelled is the end of a session by basic.cancel. The channel still lives then, but
// the server sends nothing more on it.
var errCancelled = fmt.Errorf("rabbit: %w: the server cancelled the consumer: the queue was deleted or moved to another node, or a delivery exceeded the consumer timeout", settle.ErrSessionLost)
