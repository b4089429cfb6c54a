package rabbit

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file keeps wait queues alive. A policy of the server with expires deletes a queue that nobody uses, with all that
// waits in it, and a queue in which messages only wait has no use in that sense; to declare it again is none either. To
// take a message from it is. So while messages wait, the session takes the first of each wait queue and gives it
// back at once, which costs it nothing.

// keepPause is the time between two such uses. Before 4.3 a quorum queue puts what was given back behind all others, so that it may wait twice as long, and
// from 4.0 on it counts that: there it is done as rarely as policies allow that are not made for tests. On 3.x it also finds what has outlived its time.
func keepPause(server version) time.Duration {
	switch {
	case server.atLeast(4, 3):
		return 500 * time.Millisecond
	case server.atLeast(4, 0):
		return 30 * time.Second
	}
	return 5 * time.Second
}

// keepEmpty is how long a queue is used after its last message was seen. One whose time is over is out of sight, but still in
// the queue, until it is safe where it goes; the server may try that again after 3 min only.
const keepEmpty = 4 * time.Minute

var errNotKept = errors.New("rabbit: no permission to read the wait queue, so a policy that sets expires can delete it with its messages; grant the read permission")

// noteWait takes note that messages wait in a queue, or did a moment ago.
func (m *memory) noteWait(queue string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.waits == nil {
		m.waits = make(map[string]time.Time)
	}
	m.waits[queue] = time.Now()
}

// waiting returns the wait queues, and when messages were seen there last.
func (m *memory) waiting() map[string]time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.waits)
}

// forgetWait says that a queue needs no more use, unless messages came since it was seen last.
func (m *memory) forgetWait(queue string, seen time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.waits[queue].Equal(seen) {
		delete(m.waits, queue)
	}
}

// keepWaits uses the wait queues of the source until the session ends.
func (c *consumer) keepWaits(ctx context.Context) {
	at := c.settings.declarer()
	defer at.close()
	ticks := time.NewTicker(keepPause(c.ch.server))
	defer ticks.Stop()
	for {
		select {
		case <-ticks.C:
		case <-ctx.Done():
			return
		}
		for queue, seen := range c.settings.memory.waiting() {
			c.use(ctx, at, queue, seen)
		}
	}
}

// maxStale is how long after its time a message may still lie in its wait queue.
const maxStale = time.Second

// outlived reports whether a message should have left its wait queue by itself.
func outlived(d *amqp.Delivery) bool {
	due, ok := d.Headers[dueHeader].(int64)
	return ok && time.Since(time.UnixMilli(due)) > maxStale
}

// use takes the first message of a wait queue and requeues it. On 3.x a message can outlive its
// delay, and is then dead-lettered to the consumed queue. From 4.0 on that would count an attempt.
//
// It subscribes briefly instead of calling basic.get. If a get finds only expired messages, a quorum
// queue removes them from its count, and does not forward them until the next message arrives.
func (c *consumer) use(ctx context.Context, at *declarer, queue string, seen time.Time) {
	ctx, cancel := context.WithTimeout(ctx, openGrace)
	defer cancel()
	waits := false
	err := at.do(ctx, func(ch *amqp.Channel) error {
		if err := ch.Qos(1, 0, false); err != nil {
			return err
		}
		tag := consumerTag + ".keepalive." + rand.Text()
		deliveries, err := ch.Consume(queue, tag, false, false, false, false, nil)
		if err == nil {
			err = ch.Cancel(tag, false) // the server requeues a delivery that is later than this
		}
		if err != nil {
			return err
		}
		for d := range deliveries {
			waits, err = true, d.Nack(false, at.ch.server.atLeast(4, 0) || !outlived(&d))
		}
		return err
	})
	switch {
	case isCode(err, amqp.AccessRefused):
		c.settings.memory.forgetWait(queue, seen)
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errNotKept})
	case err == nil && waits:
		c.settings.memory.noteWait(queue)
	case isCode(err, amqp.NotFound), err == nil && time.Since(seen) > keepEmpty:
		c.settings.memory.forgetWait(queue, seen)
	}
}
