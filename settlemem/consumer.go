package settlemem

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/format/record"
)

// consumer implements settle.Consumer for one session, from Open until Close or Sever. The queue's mu
// guards its fields.
type consumer struct {
	queue        *Queue
	registration settle.Registration
	unsettled    links      // the head of the ring of this session's deliveries
	spare        []delivery // allocated but not yet used
	stopped      bool
	ended        bool
}

// delivery is a settle.Delivery with the broker's state for it. It belongs to its session until it is
// settled or lost.
type delivery struct {
	settle.Delivery
	links
	message *message
	session *consumer // nil once it is settled or lost
}

// As has no type to offer. It hides the method of the embedded Delivery, which would call itself.
func (*delivery) As(any) bool { return false }

// Record implements [record.Source]. The broker keeps no job record.
func (*delivery) Record() record.Writer { return nil }

// HoldsKey reports whether d holds the unique key of m in the queue that the publisher sends m to. Package
// job uses it to reject a successor, as on a queue table.
func (d *delivery) HoldsKey(to settle.Publisher, m *settle.Message) bool {
	q, ok := to.(*Queue)
	if !ok {
		return false
	}
	if m.To != "" {
		q = q.broker.Queue(m.To)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.keys.owners[m.Unique.Key] == d.message
}

// deliveryBlock is the number of deliveries that are allocated at a time.
const deliveryBlock = 16

// links chains the unsettled deliveries of a session into a ring, without allocating.
type links struct {
	next, prev *links
	owner      *delivery
}

func (l *links) insertBefore(at *links) {
	l.prev = at.prev
	l.next = at
	l.prev.next = l
	at.prev = l
}

func (l *links) remove() {
	l.prev.next = l.next
	l.next.prev = l.prev
	l.next = nil
	l.prev = nil
}

func (c *consumer) Traits() settle.Traits {
	return settle.Traits{
		Receivers:    1,
		Settlers:     1,
		Delay:        c.queue.broker.Delay,
		LongestDelay: c.queue.broker.LongestDelay,
		LongHolds:    true, // so that tests can use the options of production
		Snoozes:      true,
		StoreCrashes: c.storeCrashes,
	}
}

func (c *consumer) storeCrashes(_ context.Context, from *settle.Delivery, n int) error {
	c.queue.mu.Lock()
	defer c.queue.mu.Unlock()
	d, ok := from.Native.(*delivery)
	if !ok || d.session != c {
		return fmt.Errorf("%s: %w", c.queue.Name(), settle.ErrSessionLost)
	}
	d.message.crashes = n
	return nil
}

func (c *consumer) Receive(ctx context.Context, buf []*settle.Delivery) (n int, err error) {
	fail := c.queue.broker.FailReceive
	for n == 0 && err == nil {
		n, err = c.receive(ctx, buf)
		if fail != nil && n > 0 {
			n, err = c.applyFailReceive(buf[:n], fail)
		}
	}
	return n, err
}

// applyFailReceive calls fail for each delivery. It moves the accepted ones to the start of got and
// returns their number. A rejected delivery is deferred. After any other error, the remaining
// deliveries are released.
func (c *consumer) applyFailReceive(got []*settle.Delivery, fail func(*settle.Delivery) error) (n int, err error) {
	for _, d := range got {
		var rejected error
		if err == nil {
			rejected = fail(d)
			if rejected == nil {
				got[n] = d
				n++
				continue
			}
			if !settle.IsRefused(rejected) {
				err = rejected
				rejected = nil
			}
		}
		c.takeBack(d.Native.(*delivery), rejected != nil)
		if rejected != nil {
			c.registration.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: d.ID, Err: rejected})
		}
	}
	clear(got[n:])
	return n, err
}

// takeBack releases a delivery to its position in the queue, or defers its message, and refunds the
// attempt. It reports false if the delivery no longer belongs to the session.
func (c *consumer) takeBack(d *delivery, putOff bool) bool {
	q := c.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if d.session != c {
		return false
	}
	d.session = nil
	d.remove()
	d.message.attempts--
	d.message.crashes = d.Crashes
	if putOff {
		q.deferRejected(d.message)
	} else {
		q.putBack(d.message)
	}
	return true
}

// receive waits for deliveries.
func (c *consumer) receive(ctx context.Context, buf []*settle.Delivery) (int, error) {
	if n, err := c.poll(buf); n > 0 || err != nil {
		return n, err
	}
	c.registration.Notify(settle.Notice{Kind: settle.NoticeReceiving}) // the queue is empty
	q := c.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	wake := context.AfterFunc(ctx, func() {
		q.mu.Lock()
		q.ready.Broadcast()
		q.mu.Unlock()
	})
	defer wake()
	for {
		if n, err := c.take(buf); n > 0 || err != nil {
			return n, err
		}
		if ctx.Err() != nil {
			q.wake() // pass on a signal that this receiver may have consumed
			return 0, ctx.Err()
		}
		q.waiting++
		q.ready.Wait()
		q.waiting--
	}
}

// poll delivers ready messages without waiting.
func (c *consumer) poll(buf []*settle.Delivery) (int, error) {
	c.queue.mu.Lock()
	defer c.queue.mu.Unlock()
	return c.take(buf)
}

// take delivers ready messages. The caller holds the queue's mu.
func (c *consumer) take(buf []*settle.Delivery) (int, error) {
	switch {
	case c.ended:
		return 0, fmt.Errorf("%s: %w", c.queue.Name(), settle.ErrSessionLost)
	case c.stopped:
		return 0, fmt.Errorf("%s: the consumer was stopped: %w", c.queue.Name(), settle.ErrSessionLost)
	}
	n := 0
	for n < len(buf) {
		m := c.queue.levels.next()
		if m == nil {
			break
		}
		if !c.queue.start(m) {
			continue
		}
		m.attempts++
		if len(c.spare) == 0 {
			c.spare = make([]delivery, deliveryBlock)
		}
		d := &c.spare[0]
		c.spare = c.spare[1:]
		d.message = m
		d.session = c
		d.owner = d
		d.ID = m.ID
		d.Key = m.Key
		d.Body = m.Body
		d.Headers = m.Headers
		d.CorrelationID = m.CorrelationID
		d.Type = m.Type
		d.ContentType = m.ContentType
		d.ContentEncoding = m.ContentEncoding
		d.ReplyTo = m.ReplyTo
		d.Attempt = m.attempts
		d.Published = m.published
		d.Expires = m.expires
		d.Due = m.delayEnd
		d.Native = d
		d.Snoozes = m.snoozes
		if c.registration.MaxCrashes > 0 {
			d.Crashes = m.crashes
		}
		d.insertBefore(&c.unsettled)
		buf[n] = &d.Delivery
		n++
	}
	return n, nil
}

func (c *consumer) Settle(_ context.Context, batch []settle.Settlement) {
	q := c.queue
	var dead []*message
	for i := range batch {
		batch[i].Err = nil
		if fail := q.broker.FailSettle; fail != nil {
			batch[i].Err = c.settleError(batch[i].Delivery, fail(batch[i].Delivery, batch[i].Verdict))
		}
	}
	q.mu.Lock()
	for i := range batch {
		s := &batch[i]
		if s.Err != nil {
			continue
		}
		d, ok := s.Delivery.Native.(*delivery)
		if !ok || d.session != c {
			s.Err = fmt.Errorf("%s: %w", q.Name(), settle.ErrSessionLost)
			continue
		}
		if a := s.Verdict.Action; a != settle.ActionSnooze && (a < settle.ActionAck || a > settle.ActionRelease) {
			s.Err = settle.Permanent(fmt.Errorf("%s: unsupported action: %v", q.Name(), s.Verdict.Action))
			continue
		}
		if s.Verdict.Action == settle.ActionDeadLetter && c.registration.DeadLetter == "" && !c.registration.NoDeadLetter {
			s.Err = settle.ErrNoDeadLetter
			continue
		}
		d.session = nil
		d.remove()
		if letter := c.settle(d, s.Verdict); letter != nil {
			dead = append(dead, letter)
		}
	}
	q.mu.Unlock()
	if len(dead) > 0 {
		to := q.broker.Queue(c.registration.DeadLetter)
		if c.registration.FallbackDeadLetter != "" {
			c.registration.FallbackExists()
		}
		for _, m := range dead {
			to.add(m, 0)
		}
		q.mu.Lock()
		for range dead {
			q.shrink()
		}
		q.mu.Unlock()
	}
}

// settleError returns the error of a settlement for which FailSettle returned err. It defers the
// message if err asks for that.
func (c *consumer) settleError(d *settle.Delivery, err error) error {
	if r, ok := errors.AsType[*settle.RefusedError](err); !ok || !r.PutOff {
		return err
	}
	if own, ok := d.Native.(*delivery); !ok || !c.takeBack(own, true) {
		return fmt.Errorf("%s: %w", c.queue.Name(), settle.ErrSessionLost)
	}
	return err
}

// settle applies a verdict and returns the copy for the dead-letter queue, if any. The caller holds
// the queue's mu.
func (c *consumer) settle(d *delivery, v settle.Verdict) *message {
	q := c.queue
	d.message.crashes = backend.CrashesAfter(&d.Delivery, v)
	if v.Action != settle.ActionRelease {
		d.message.delayEnd = v.Due
	}
	switch v.Action {
	case settle.ActionRetry:
		d.message.rejections = 0
		q.put(d.message, v.Delay)
	case settle.ActionRelease:
		d.message.rejections = 0
		d.message.attempts--
		q.putBack(d.message)
	case settle.ActionSnooze:
		d.message.rejections = 0
		d.message.attempts--
		if !v.Deferred {
			d.message.snoozes++
		}
		q.put(d.message, v.Delay)
	case settle.ActionDeadLetter:
		q.releaseKey(d.message)
		if c.registration.DeadLetter != "" {
			return deadLetter(q.Name(), d, v.Cause)
		}
		q.shrink()
	default:
		q.releaseKey(d.message)
		q.shrink()
	}
	return nil
}

// Stop ends intake. There are no prefetched messages to release.
func (c *consumer) Stop(context.Context) error {
	c.queue.mu.Lock()
	defer c.queue.mu.Unlock()
	c.stopped = true
	c.queue.ready.Broadcast()
	return nil
}

func (c *consumer) Close(context.Context) error {
	c.queue.mu.Lock()
	defer c.queue.mu.Unlock()
	c.end()
	return nil
}

// end ends the session and requeues its unsettled messages at their original positions. The caller
// holds the queue's mu.
func (c *consumer) end() {
	if c.ended {
		return
	}
	c.ended = true
	delete(c.queue.sessions, c)
	for c.unsettled.prev != &c.unsettled {
		d := c.unsettled.prev.owner
		d.remove()
		d.session = nil
		if c.registration.MaxCrashes > 0 {
			d.message.attempts--
			d.message.crashes = max(d.message.crashes, 1)
		}
		c.queue.putBack(d.message)
	}
	c.queue.ready.Broadcast()
}
