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

// This file is how a session consumes. The server hands a consumer no more than its prefetch, and a delivery that it
// refuses to let us settle would take up room there for good. So if such deliveries take up much of it the session
// ends its consumer and begins another on the same channel, with a prefetch of its own. What the one before had stays
// unsettled on the channel, and settles as ever.
//
// A consumer ends only while all of its prefetch is taken up. A quorum queue may still send something to one whose end it has confirmed (measured on 3.10),
// which the client library drops; but it sends nothing to one that has no room.

// stream is one consumer on the server and what it is handed.
type stream struct {
	tag        string
	size       int32                // its prefetch
	deliveries <-chan amqp.Delivery // closes with the consumer, once all of it is taken
	open       atomic.Int32         // how much of its prefetch is taken up
	kept       atomic.Int32         // and by what is refused
	replaced   chan struct{}        // closed when next is set
	next       *stream              // follows when deliveries has closed
}

func (s *stream) full() bool { return s.open.Load() >= s.size }

// replaceable reports whether another consumer may take the place of s. Where the queue has a single active consumer that can be one of another process: so nothing of s
// may be in work then, or the two would work side by side.
func (c *consumer) replaceable(s *stream) bool {
	return s.full() && (!c.settings.single() || s.kept.Load() >= s.size)
}

// intake is the streams of a session, one after the other.
type intake struct {
	now  atomic.Pointer[stream] // what is received from
	last atomic.Pointer[stream] // the newest
	turn chan struct{}          // holds a token while one talks to the server about consumers; guards n
	n    int                    // how many there were

	// settling is held while frames are written that settle something, and exclusively while that is which ends a consumer.
	settling sync.RWMutex

	parked   atomic.Int32 // deliveries that are refused and unsettled
	wanted   atomic.Int32 // the prefetch of another consumer, which is to begin as soon as the last one is full; 0: none
	renewing atomic.Bool
}

// subscribe begins a consumer on the server.
func (c *consumer) subscribe(ch *amqp.Channel) error {
	tag := consumerTag
	if c.intake.n > 0 {
		tag = fmt.Sprintf("%s.%d", consumerTag, c.intake.n)
	}
	size := c.window.size.Load()
	if err := ch.Qos(int(size), 0, false); err != nil {
		return err
	}
	deliveries, err := ch.Consume(c.policy.queue, tag, false, false, false, false, nil)
	if err != nil {
		return err
	}
	next := &stream{tag: tag, size: size, deliveries: deliveries, replaced: make(chan struct{})}
	c.intake.n++
	last := c.intake.last.Swap(next)
	if last == nil {
		c.intake.now.Store(next)
	} else {
		last.next = next
		close(last.replaced)
	}
	return nil
}

// follow returns the stream that comes after one that has closed; nil: the session ends.
func (c *consumer) follow(closed *stream) *stream {
	select {
	case <-closed.replaced:
	default:
		ticker := time.NewTicker(openGrace)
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
				if !c.intake.renewing.Load() { // else the server takes its time
					return nil
				}
			}
		}
	}
	c.intake.now.CompareAndSwap(closed, closed.next)
	return closed.next
}

// makeRoom counts a delivery that is refused, and sees to it that others go on coming in.
func (c *consumer) makeRoom(d *delivery) {
	if !d.trouble.kept {
		d.trouble.kept = true
		d.from.kept.Add(1)
		c.intake.parked.Add(1)
	}
	if d.from.kept.Load()*4 >= d.from.size && int(c.intake.parked.Load()) <= c.settings.reg.MaxParked && d.from == c.intake.last.Load() {
		c.want(c.window.size.Load())
	}
}

// freeRoom takes note that a delivery is settled. The caller holds intake.settling.
func (c *consumer) freeRoom(d *delivery) {
	c.unpark(d)
	d.from.open.Add(-1)
}

// unpark undoes makeRoom for a delivery that is settled or replaced.
func (c *consumer) unpark(d *delivery) {
	if d.trouble != nil && d.trouble.kept {
		d.from.kept.Add(-1)
		c.intake.parked.Add(-1)
	}
}

// want has another consumer begin, with such a prefetch, as soon as the last one has no room.
func (c *consumer) want(size int32) {
	if f := c.settings.memory.facts.Load(); f != nil && f.autoDelete {
		return // the queue would go with the consumer
	}
	c.intake.wanted.Store(size)
	if c.replaceable(c.intake.last.Load()) {
		c.beside.start(c.renew)
	}
}

// renew ends the consumer and begins another, if one is wanted and it is time. Side by side the two would not do: on a classic queue with a single active
// consumer 3.10 gives the second nothing then.
func (c *consumer) renew(ctx context.Context) {
	for c.intake.wanted.Load() > 0 && c.replaceable(c.intake.last.Load()) && c.intake.renewing.CompareAndSwap(false, true) {
		again := c.another(ctx)
		c.intake.renewing.Store(false)
		if !again {
			return
		}
	}
}

// errRoom says that a consumer is not full any more, or that another has begun meanwhile.
var errRoom = errors.New("the consumer has room")

// another is one turn of renew. It reports whether there may be a next.
func (c *consumer) another(ctx context.Context) bool {
	select {
	case c.intake.turn <- struct{}{}:
	case <-c.life.stopping:
		return false
	}
	defer func() { <-c.intake.turn }()
	if c.stopped() {
		return false
	}
	err := c.ch.do(ctx, func(ch *amqp.Channel) error {
		if err := c.end(ch, c.intake.last.Load()); err != nil {
			return err
		}
		c.window.size.Store(c.intake.wanted.Swap(0))
		return c.subscribe(ch)
	})
	return err == nil || errors.Is(err, errRoom) // else the channel has ended, which watch tells
}

// end ends a consumer that is full. What would make room is not settled before the server has been told; that takes what comes on a channel in its order, so
// that nobody has to wait for its answer.
func (c *consumer) end(ch *amqp.Channel, s *stream) error {
	c.intake.settling.Lock()
	defer c.intake.settling.Unlock()
	if !c.replaceable(s) || c.intake.wanted.Load() == 0 {
		return errRoom
	}
	return ch.Cancel(s.tag, true)
}
