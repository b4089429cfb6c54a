package rabbit

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file manages the AMQP consumers of a session. Usually there is one. Its prefetch is fixed, so
// the session replaces it with a new consumer on the same channel when the window widens, or when
// parked deliveries occupy much of the prefetch. The old consumer's deliveries stay valid on the
// channel and are settled as usual.
//
// A consumer is replaced only while its prefetch is full. A quorum queue may still send to a
// consumer whose cancel it has confirmed (measured on 3.10), and amqp091-go drops such deliveries.
// It sends nothing to a full consumer.

// serverConsumer is one basic.consume of a session. It lives until its last delivery is settled.
type serverConsumer struct {
	tag        string
	prefetch   int32
	deliveries <-chan amqp.Delivery // closed after the cancel, once it is drained
	unsettled  atomic.Int32         // deliveries that occupy the prefetch
	parked     atomic.Int32         // those of them that are parked
	replaced   chan struct{}        // closed when next is set
	next       *serverConsumer      // the successor, to be read when deliveries is closed
}

func (s *serverConsumer) full() bool { return s.unsettled.Load() >= s.prefetch }

// replaceable reports whether s may be cancelled in favour of a new consumer. With a single active
// consumer, another process may take over in between. All deliveries of s must then be parked, or
// handlers would run in both processes.
func (c *consumer) replaceable(s *serverConsumer) bool {
	return s.full() && (!c.settings.singleActive() || s.parked.Load() >= s.prefetch)
}

// consumerChain holds the successive consumers of a session.
type consumerChain struct {
	current atomic.Pointer[serverConsumer] // the one that Receive reads
	newest  atomic.Pointer[serverConsumer] // the one that the server sends to
	turn    chan struct{}                  // holds a token during a consume or cancel; guards count
	count   int                            // consumers started so far

	// settling is read-locked while settlement frames are written, and locked while a cancel is
	// written. That keeps the prefetch full until the server has the cancel. When a quorum session
	// before 4.3 stops, the lock is also held while the prefetch fills.
	settling sync.RWMutex

	parked       atomic.Int32 // unsettled deliveries whose copy was rejected, and waiting suspects
	nextPrefetch atomic.Int32 // of a replacement that starts once newest is full; 0 if none is due
	replacing    atomic.Bool
}

// subscribe starts a consumer on the server.
func (c *consumer) subscribe(ch *amqp.Channel) error {
	tag := consumerTag
	if c.chain.count > 0 {
		tag = fmt.Sprintf("%s.%d", consumerTag, c.chain.count)
	}
	size := c.window.size.Load()
	if err := ch.Qos(int(size), 0, false); err != nil {
		return err
	}
	deliveries, err := ch.Consume(c.policy.queue, tag, false, false, false, false, nil)
	if err != nil {
		return err
	}
	next := &serverConsumer{tag: tag, prefetch: size, deliveries: deliveries, replaced: make(chan struct{})}
	c.chain.count++
	last := c.chain.newest.Swap(next)
	if last == nil {
		c.chain.current.Store(next)
	} else {
		last.next = next
		close(last.replaced)
	}
	return nil
}

// nextConsumer waits for the successor of a consumer whose deliveries have ended. It returns nil if
// the session is ending.
func (c *consumer) nextConsumer(closed *serverConsumer) *serverConsumer {
	select {
	case <-closed.replaced:
	default:
		ticker := time.NewTicker(shortTimeout)
		defer ticker.Stop()
		for waits := true; waits; {
			select {
			case <-closed.replaced:
				waits = false
			case <-c.life.stopping:
				return nil
			case <-c.life.lost:
				return nil
			case <-ticker.C:
				if !c.chain.replacing.Load() { // otherwise the server is only slow
					return nil
				}
			}
		}
	}
	c.chain.current.CompareAndSwap(closed, closed.next)
	return closed.next
}

// park counts a delivery that stays unsettled because its copy was rejected, or because it is a
// waiting suspect. Once such deliveries occupy a quarter of the prefetch, it requests a new consumer
// so that other messages keep arriving.
func (c *consumer) park(d *delivery) {
	if !d.parked {
		d.parked = true
		d.from.parked.Add(1)
		c.chain.parked.Add(1)
	}
	if d.from.parked.Load()*4 >= d.from.prefetch && int(c.chain.parked.Load()) <= c.settings.reg.MaxParked && d.from == c.chain.newest.Load() {
		c.requestPrefetch(c.window.size.Load())
	}
}

// freeSlot records that d is settled. The caller holds chain.settling.
func (c *consumer) freeSlot(d *delivery) {
	c.unpark(d)
	d.from.unsettled.Add(-1)
}

// unpark undoes park for a delivery that is settled or replaced.
func (c *consumer) unpark(d *delivery) {
	if d.parked {
		d.parked = false
		d.from.parked.Add(-1)
		c.chain.parked.Add(-1)
	}
}

// requestPrefetch schedules a new consumer with the given prefetch. It starts as soon as the current
// consumer is full.
func (c *consumer) requestPrefetch(size int32) {
	if f := c.settings.state.info.Load(); f != nil && f.autoDelete {
		return // the cancel would delete the queue
	}
	c.chain.nextPrefetch.Store(size)
	if c.replaceable(c.chain.newest.Load()) {
		c.background.start(c.replaceConsumer)
	}
}

// replaceConsumer performs a scheduled replacement if the consumer is replaceable. It cancels first:
// on a classic queue with a single active consumer, 3.10 sends nothing to a consumer that overlaps
// with its predecessor.
func (c *consumer) replaceConsumer(ctx context.Context) {
	for c.chain.nextPrefetch.Load() > 0 && c.replaceable(c.chain.newest.Load()) && c.chain.replacing.CompareAndSwap(false, true) {
		again := c.tryReplace(ctx)
		c.chain.replacing.Store(false)
		if !again {
			return
		}
	}
}

// errNotFull means that the consumer has free prefetch again, or was already replaced.
var errNotFull = errors.New("the prefetch is not full")

// tryReplace makes one attempt for replaceConsumer, and reports whether another may follow.
func (c *consumer) tryReplace(ctx context.Context) bool {
	select {
	case c.chain.turn <- struct{}{}:
	case <-c.life.stopping:
		return false
	}
	defer func() { <-c.chain.turn }()
	if c.stopped() {
		return false
	}
	err := c.ch.do(ctx, func(ch *amqp.Channel) error {
		if err := c.cancelFull(ch, c.chain.newest.Load()); err != nil {
			return err
		}
		c.window.size.Store(c.chain.nextPrefetch.Swap(0))
		return c.subscribe(ch)
	})
	return err == nil || errors.Is(err, errNotFull) // otherwise the channel is lost, and watch reports it
}

// cancelFull cancels a full consumer. No settlement frees a slot before the cancel is written. The
// server processes a channel's frames in order, so there is no need to wait for its reply.
func (c *consumer) cancelFull(ch *amqp.Channel, s *serverConsumer) error {
	c.chain.settling.Lock()
	defer c.chain.settling.Unlock()
	if !c.replaceable(s) || c.chain.nextPrefetch.Load() == 0 {
		return errNotFull
	}
	return ch.Cancel(s.tag, true)
}
