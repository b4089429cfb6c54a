package settlemem

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
)

// consumer is one session on a queue. The queue's lock guards it.
type consumer struct {
	queue        *Queue
	registration settle.Registration
	unsettled    links      // the ring of deliveries that are this session's
	blank        []delivery // those that were made together with others, and are none yet
	stopped      bool
	over         bool
}

// delivery is a settle.Delivery with what the broker knows of it. A few are made
// at a time.
type delivery struct {
	settle.Delivery
	links
	message *message
	session *consumer // nil once it is settled or lost
}

// together is how many deliveries are made at a time.
const together = 16

// links chains the unsettled deliveries of a session without an allocation.
type links struct {
	next, prev *links
	of         *delivery
}

func (l *links) insertBefore(at *links) {
	l.prev, l.next = at.prev, at
	l.prev.next, at.prev = l, l
}

func (l *links) remove() {
	l.prev.next, l.next.prev = l.next, l.prev
	l.next, l.prev = nil, nil
}

func (c *consumer) Traits() settle.Traits {
	return settle.Traits{
		Receivers:    1,
		Settlers:     1,
		Delay:        c.queue.broker.Delay,
		LongestDelay: c.queue.broker.LongestDelay,
		Snoozes:      true,
	}
}

func (c *consumer) Receive(ctx context.Context, buf []*settle.Delivery) (n int, err error) {
	fail := c.queue.broker.FailReceive
	for n == 0 && err == nil {
		n, err = c.receive(ctx, buf)
		if fail != nil && n > 0 {
			n, err = c.handOut(buf[:n], fail)
		}
	}
	return n, err
}

// handOut asks for each delivery whether the server hands it out, and returns how many are left, at the start
// of got. Those that are refused are put off; once the server is away the rest goes back.
func (c *consumer) handOut(got []*settle.Delivery, fail func(*settle.Delivery) error) (n int, err error) {
	for _, d := range got {
		var refused error
		if err == nil {
			refused = fail(d)
			if refused == nil {
				got[n] = d
				n++
				continue
			}
			if !settle.IsRefused(refused) {
				err, refused = refused, nil
			}
		}
		c.takeBack(d.Native.(*delivery), refused != nil)
		if refused != nil {
			c.registration.Notify(settle.Notice{Kind: settle.NoticeRefused, ID: d.ID, Err: refused})
		}
	}
	clear(got[n:])
	return n, err
}

// takeBack gives a delivery its place in the queue again, or puts its message off, at no cost in attempts. It reports
// false for one that is no longer the session's.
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
	if putOff {
		q.putOff(d.message)
	} else {
		q.putBack(d.message)
	}
	return true
}

// receive waits for deliveries.
func (c *consumer) receive(ctx context.Context, buf []*settle.Delivery) (int, error) {
	if n, err := c.look(buf); n > 0 || err != nil {
		return n, err
	}
	c.registration.Notify(settle.Notice{Kind: settle.NoticeReceiving}) // there is none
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
			q.wake() // the signal may have been for another receiver
			return 0, ctx.Err()
		}
		q.waiting++
		q.ready.Wait()
		q.waiting--
	}
}

// look delivers what is ready, without a wait.
func (c *consumer) look(buf []*settle.Delivery) (int, error) {
	c.queue.mu.Lock()
	defer c.queue.mu.Unlock()
	return c.take(buf)
}

// take delivers what is ready. The caller holds the queue's lock.
func (c *consumer) take(buf []*settle.Delivery) (int, error) {
	switch {
	case c.over:
		return 0, fmt.Errorf("%s: %w", c.queue.Name(), settle.ErrSessionLost)
	case c.stopped:
		return 0, fmt.Errorf("%s: the consumer was stopped: %w", c.queue.Name(), settle.ErrSessionLost)
	}
	n := 0
	for n < len(buf) {
		m := c.queue.pop()
		if m == nil {
			break
		}
		if !c.queue.start(m) {
			continue
		}
		m.attempts++
		if len(c.blank) == 0 {
			c.blank = make([]delivery, together)
		}
		d := &c.blank[0]
		c.blank = c.blank[1:]
		d.message, d.session, d.of = m, c, d
		d.ID, d.Key, d.Body, d.Headers = m.ID, m.Key, m.Body, m.Headers
		d.CorrelationID, d.Type, d.ContentType = m.CorrelationID, m.Type, m.ContentType
		d.ContentEncoding, d.ReplyTo = m.ContentEncoding, m.ReplyTo
		d.Attempt, d.Published, d.Expires, d.Native = m.attempts, m.published, m.expires, d
		d.Snoozes = m.snoozes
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
			batch[i].Err = c.refused(batch[i].Delivery, fail(batch[i].Delivery, batch[i].Verdict))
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
		d.session = nil
		d.remove()
		if letter := c.settle(d, s.Verdict); letter != nil {
			dead = append(dead, letter)
		}
	}
	q.mu.Unlock()
	if len(dead) > 0 {
		to := q.broker.Queue(c.registration.DeadLetter)
		for _, m := range dead {
			to.add(m, 0)
		}
		q.mu.Lock()
		for range dead {
			q.gone()
		}
		q.mu.Unlock()
	}
}

// refused puts a delivery's message off if that is what err says, and returns the error of its settlement.
func (c *consumer) refused(d *settle.Delivery, err error) error {
	var r *settle.RefusedError
	if !errors.As(err, &r) || !r.PutOff {
		return err
	}
	if own, ok := d.Native.(*delivery); !ok || !c.takeBack(own, true) {
		return fmt.Errorf("%s: %w", c.queue.Name(), settle.ErrSessionLost)
	}
	return err
}

// settle makes one verdict true and returns the copy for the dead-letter queue,
// if there is one. The caller holds the queue's lock.
func (c *consumer) settle(d *delivery, v settle.Verdict) *message {
	q := c.queue
	switch v.Action {
	case settle.ActionRetry:
		d.message.refusals = 0
		q.put(d.message, v.Delay)
	case settle.ActionRelease:
		d.message.refusals = 0
		d.message.attempts--
		q.putBack(d.message)
	case settle.ActionSnooze:
		d.message.refusals = 0
		d.message.attempts--
		if !v.Deferred {
			d.message.snoozes++
		}
		q.put(d.message, v.Delay)
	case settle.ActionDeadLetter:
		q.letGo(d.message)
		if c.registration.DeadLetter != "" {
			return deadLetter(q.Name(), d, v.Cause)
		}
		q.gone()
	default:
		q.letGo(d.message)
		q.gone()
	}
	return nil
}

// Stop ends intake. Nothing is fetched ahead, so there is nothing to give back.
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

// end ends the session: what is unsettled is ready again, in its order, before
// what came later. The caller holds the queue's lock.
func (c *consumer) end() {
	if c.over {
		return
	}
	c.over = true
	delete(c.queue.sessions, c)
	for c.unsettled.prev != &c.unsettled {
		d := c.unsettled.prev.of
		d.remove()
		d.session = nil
		c.queue.putBack(d.message)
	}
	c.queue.ready.Broadcast()
}
