// Package settlemem is a message broker in memory: for tests of services that
// use settle, and the reference for what the contract of package settle asks.
//
//	var broker settlemem.Broker
//	emails := broker.Queue("emails")
//	rt.Handle(emails, handler, settle.Options{MaxAttempts: 3, DeadLetter: "emails.dead"})
//	...
//	emails.Publish(ctx, settle.Message{Body: body})
//	emails.WaitEmpty(ctx)                       // all settled
//	dead := broker.Queue("emails.dead").Messages()
//
// It uses package time alone, so that under testing/synctest delays pass at
// once. Nothing is written anywhere: what it holds ends with the process.
//
// The broker counts attempts when it delivers, so a lost session spends one; a
// released delivery gets its attempt back.
package settlemem

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/headers"
	"github.com/settlemq/settle/internal/lifetime"
)

// Broker is a set of queues that dead letters can move between. The zero value is ready for use. The fields
// are set before its first queue is opened. Its methods may be called by several goroutines at once.
type Broker struct {
	// Delay says who waits out a RetryAfter. The zero value is the process, as
	// on RabbitMQ; settle.DelayBySource is what a queue table does.
	Delay settle.DelayPlace
	// LongestDelay is the delay that is too long. Default 0: none is.
	LongestDelay time.Duration

	// FailOpen, FailReceive and FailSettle have the server refuse, or be away. Each, if
	// set, is asked before a consumer opens a queue, before a delivery is handed out, and
	// before one is settled. Nil lets it go on. An error says what it says in the contract
	// of package settle:
	//
	//   - a *settle.RefusedError refuses this message alone. One that is not handed out is
	//     stepped over; one whose settlement is refused stays with its consumer, or is put
	//     off where it lies (PutOff);
	//   - a *settle.ConfigError refuses the queue as it is set up;
	//   - any other says that the server is away. Sever ends the sessions that are open.
	//
	// What was stepped over or put off comes again by itself, after pauses that grow from
	// 50 ms to a minute. The functions may answer otherwise each time, must be safe for
	// concurrent use, and may call the broker.
	FailOpen    func(queue string) error
	FailReceive func(d *settle.Delivery) error
	FailSettle  func(d *settle.Delivery, v settle.Verdict) error
	// FailPublish, if set, is asked before a message is published to a queue, or sent back to it from the dead letters.
	FailPublish func(queue string, m settle.Message) error

	// Middleware is passed by all that is published, the first outermost.
	Middleware []settle.PublishMiddleware

	mu     sync.Mutex // guards queues
	queues map[string]*Queue
}

// Queue returns the queue of that name, made at the first call.
func (b *Broker) Queue(name string) *Queue {
	b.mu.Lock()
	defer b.mu.Unlock()
	q := b.queues[name]
	if q == nil {
		if b.queues == nil {
			b.queues = make(map[string]*Queue)
		}
		q = newQueue(b, name)
		b.queues[name] = q
	}
	return q
}

// Sever breaks every open session, as a lost connection does: its unsettled deliveries are in
// their queue again, one attempt older, and settle with settle.ErrSessionLost.
func (b *Broker) Sever() {
	b.mu.Lock()
	queues := make([]*Queue, 0, len(b.queues))
	for _, q := range b.queues {
		queues = append(queues, q)
	}
	b.mu.Unlock()
	for _, q := range queues {
		q.sever()
	}
}

// Publish puts messages into the queue. Message.To may name another queue of the broker.
// Body and Headers are not copied: the caller must not write to them afterwards.
func (q *Queue) Publish(ctx context.Context, msgs ...settle.Message) error {
	if through := q.broker.Middleware; len(through) > 0 {
		return settle.PublishThrough(ctx, through, q.Place(), msgs, q.publish)
	}
	return q.publish(ctx, q.Place(), msgs)
}

func (q *Queue) publish(ctx context.Context, _ settle.Place, msgs []settle.Message) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	var failed []settle.FailedMessage
	for i, m := range msgs {
		to := q
		if m.To != "" && m.To != q.name {
			to = q.broker.Queue(m.To)
		}
		if err := to.refuses(&m); err != nil {
			failed = append(failed, settle.FailedMessage{Index: i, Err: err})
			continue
		}
		new := &message{Message: m, published: time.Now()}
		if m.Expires > 0 {
			new.expires = new.published.Add(m.Expires)
		}
		if to.claim(new) {
			to.add(new, m.Delay)
		} else if m.Unique.Tell {
			failed = append(failed, settle.FailedMessage{Index: i, Err: fmt.Errorf("%s: key %q: %w", to.Name(), m.Unique.Key, settle.ErrDuplicate)})
		}
	}
	if failed != nil {
		return &settle.PublishError{Failed: failed, Total: len(msgs)}
	}
	return nil
}

// refuses returns why the queue does not take a message; nil if it does.
func (q *Queue) refuses(m *settle.Message) error {
	if err := lifetime.Check(m); err != nil {
		return settle.Permanent(fmt.Errorf("%s: %w", q.Name(), err))
	}
	if err := headers.Check(m.Headers); err != nil {
		return settle.Permanent(fmt.Errorf("%s: %w", q.Name(), err))
	}
	if fail := q.broker.FailPublish; fail != nil {
		return fail(q.name, *m)
	}
	return nil
}

// PublishAttempt puts one message into the queue whose next delivery has the
// given attempt, as if it had failed before.
func (q *Queue) PublishAttempt(attempt int, m settle.Message) {
	q.add(&message{Message: m, attempts: attempt - 1, published: time.Now()}, 0)
}

// Len returns how many messages the queue has: ready, delayed or unsettled.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.size
}

// WaitEmpty waits until the queue has no message left: none ready, none delayed and
// none unsettled. It returns ctx's error, with the count that is left, when ctx ends first.
func (q *Queue) WaitEmpty(ctx context.Context) error {
	for {
		q.mu.Lock()
		left := q.size
		if left == 0 {
			q.mu.Unlock()
			return nil
		}
		if q.emptied == nil {
			q.emptied = make(chan struct{})
		}
		emptied := q.emptied
		q.mu.Unlock()
		select {
		case <-emptied:
		case <-ctx.Done():
			return fmt.Errorf("settlemem: queue %q still has %d messages: %w", q.name, left, ctx.Err())
		}
	}
}

// Messages returns the messages that are ready, in the order they would be
// delivered, and leaves them there. A dead letter has the headers of the
// settle.HeaderDead constants.
func (q *Queue) Messages() []settle.Message {
	q.mu.Lock()
	defer q.mu.Unlock()
	var all []settle.Message
	for i := range q.levels {
		for _, m := range q.levels[i].list() {
			all = append(all, m.Message)
		}
	}
	return all
}

// deadLetter makes the copy of d that goes to the dead-letter queue.
func deadLetter(source string, d *delivery, cause error) *message {
	m := d.message.Message
	m.Delay, m.Expires, m.To, m.Unique = 0, 0, "", settle.Unique{}
	m.Headers = m.Headers.Clone()
	if m.Headers == nil {
		m.Headers = make(settle.Headers, 4)
	}
	m.Headers[settle.HeaderDeadSource] = source
	m.Headers[settle.HeaderDeadAttempt] = strconv.Itoa(d.Attempt)
	m.Headers[settle.HeaderDeadAt] = strconv.FormatInt(time.Now().UnixMilli(), 10)
	if cause != nil {
		m.Headers[settle.HeaderDeadCause] = cause.Error()
	}
	return &message{Message: m, published: d.message.published}
}
