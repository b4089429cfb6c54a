package rabbit

import (
	"context"
	"crypto/rand"
	"errors"
	"maps"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file keeps wait queues alive. A server policy with expires deletes an unused queue with its
// messages. Neither holding messages nor a repeated declaration counts as use, but consuming does.
// So while messages wait, the session periodically takes the first message of each wait queue and
// requeues it.

// keepaliveInterval returns the time between two uses of a wait queue. Before 4.3 a quorum queue
// requeues at the end, which can double a delay, and from 4.0 on it also counts the return. Those
// versions get the longest interval that realistic policies allow. On 3.x the use also finds overdue
// messages.
func keepaliveInterval(server version) time.Duration {
	switch {
	case server.atLeast(4, 3):
		return 500 * time.Millisecond
	case server.atLeast(4, 0):
		return 30 * time.Second
	}
	return 5 * time.Second
}

// keepaliveLinger is how long a wait queue is kept alive after its last message was seen. An expired
// message is invisible, but stays in the queue until its destination confirms it, and the server may
// retry that only after 3 minutes.
const keepaliveLinger = 4 * time.Minute

var errNoKeepalive = errors.New("rabbit: no permission to read the wait queue, so a policy that sets expires can delete it with its messages; grant the read permission")

// noteWait records that a wait queue has messages.
func (m *sourceState) noteWait(queue string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.waits == nil {
		m.waits = make(map[string]time.Time)
	}
	m.waits[queue] = time.Now()
}

// waiting returns the wait queues, and when each last had messages.
func (m *sourceState) waiting() map[string]time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Clone(m.waits)
}

// forgetWait stops keeping a queue alive, unless it has had messages after seen.
func (m *sourceState) forgetWait(queue string, seen time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.waits[queue].Equal(seen) {
		delete(m.waits, queue)
	}
}

// keepWaitQueuesAlive runs until the session ends. It uses the side connection only after a failure, as of
// a queue without a leader, because a permanent third connection could lock other processes out.
func (c *consumer) keepWaitQueuesAlive(ctx context.Context) {
	usual := c.settings.declarer()
	defer usual.close()
	ticks := time.NewTicker(keepaliveInterval(c.ch.server))
	defer ticks.Stop()
	for {
		select {
		case <-ticks.C:
		case <-ctx.Done():
			return
		}
		at := usual
		if c.settings.state.keepaliveFailed.within(keepaliveLinger) {
			at = c.settings.sideDeclarer()
		}
		for queue, seen := range c.settings.state.waiting() {
			c.touch(ctx, at, queue, seen)
		}
		if at != usual {
			at.close()
		}
	}
}

// maxStale is how long after its delay a message may normally remain in its wait queue.
const maxStale = time.Second

// outlived reports whether a message should have left its wait queue by itself.
func outlived(d *amqp.Delivery) bool {
	due, ok := d.Headers[dueHeader].(int64)
	return ok && time.Since(time.UnixMilli(due)) > maxStale
}

// touch takes the first message of a wait queue and requeues it. On 3.x a message can outlive its
// delay, and is then dead-lettered to the consumed queue. From 4.0 on that would count an attempt.
//
// It subscribes briefly instead of calling basic.get. If a get finds only expired messages, a quorum
// queue removes them from its count, and does not forward them until the next message arrives.
func (c *consumer) touch(ctx context.Context, at *declarer, queue string, seen time.Time) {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()
	waits := false
	err := at.doOnServer(ctx, func(ch *amqp.Channel, server version) error {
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
			waits = true
			err = d.Nack(false, server.atLeast(4, 0) || !outlived(&d))
		}
		return err
	})
	switch {
	case isCode(err, amqp.AccessRefused):
		c.settings.state.forgetWait(queue, seen)
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errNoKeepalive})
	case err == nil && waits:
		c.settings.state.noteWait(queue)
	case isCode(err, amqp.NotFound), err == nil && time.Since(seen) > keepaliveLinger:
		c.settings.state.forgetWait(queue, seen)
	case err != nil:
		c.settings.state.keepaliveFailed.mark()
	}
}

// expiringLevels lists the delay levels that are known to expire. Other levels are not kept alive,
// because they are many, and a requeue can lengthen a delay.
type expiringLevels struct {
	names    []string
	interval time.Duration // between two uses
	touched  time.Time
}

func (e *expiringLevels) update(used usedQueues, queues []managedQueue) {
	e.names = nil
	e.interval = longestServerDelay
	for _, q := range queues {
		if ms, ok := q.limit("expires"); ok && used.isWaitQueue(q.Name) {
			e.names = append(e.names, q.Name)
			e.interval = min(e.interval, time.Duration(min(ms, maxMillis))*time.Millisecond/4)
		}
	}
}

// keepLevelsAlive uses the levels whenever that is due. It returns at the given time, or when ctx ends.
func (c *consumer) keepLevelsAlive(ctx context.Context, e *expiringLevels, until time.Time) {
	for time.Now().Before(until) && ctxtime.Sleep(ctx, levelsCheckPause) {
		if time.Since(e.touched) < e.interval {
			continue
		}
		at := c.settings.sideDeclarer()
		for _, name := range e.names {
			c.touch(ctx, at, name, time.Now())
			e.touched = time.Now()
		}
		at.close()
	}
}
