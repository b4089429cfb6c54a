// Package settlemem is an in-memory broker for unit tests of services that use settle. It supports
// retries, delays, priorities, unique keys and dead letters, and passes the same contract tests as
// the real backends.
//
//	var broker settlemem.Broker
//	emails := broker.Queue("emails")
//
//	var rt settle.Runtime
//	rt.Handle(emails, handler, settle.Options{MaxAttempts: 3, DeadLetter: "emails.dead"})
//	go rt.Run(ctx)
//
//	emails.Publish(ctx, settle.Message{Body: body})
//	emails.WaitEmpty(ctx) // every message is settled
//	dead := broker.Queue("emails.dead").Messages()
//
// Under [testing/synctest], delays take no real time. Nothing is persisted.
//
// To test failures, set the Fail hooks of [Broker] or call [Broker.Sever]. [Queue.Imitate]
// validates options as a production source would.
//
// The broker counts an attempt at delivery. A lost session therefore spends an attempt, and a
// release refunds it. With Options.MaxCrashes, a lost session raises Delivery.Crashes instead. It
// counts as a crash only if another Runtime receives the message.
package settlemem

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/format/headers"
)

// Broker is a set of in-memory queues. The zero value is ready to use. Set its fields before the
// first queue is opened. Its methods are safe for concurrent use.
type Broker struct {
	// Delay selects where a RetryAfter waits. The default is in the process, as on RabbitMQ.
	// settle.DelayBySource behaves like a queue table.
	Delay settle.DelayPlace
	// LongestDelay is the shortest delay that is too long for one step. Zero means no limit.
	LongestDelay time.Duration

	// FailOpen, FailReceive and FailSettle inject failures. They are called before a queue is
	// opened, a message is delivered and a delivery is settled. A nil result lets the operation
	// proceed. Errors mean the same as for a [settle.Consumer]:
	//
	//   - A *settle.RefusedError rejects one message. A rejected delivery is skipped. After a
	//     rejected settlement the consumer keeps the message, or with PutOff the broker defers it.
	//   - A *settle.ConfigError rejects the queue's configuration.
	//   - Any other error means that the server is unavailable. Use Sever to end open sessions.
	//
	// Skipped and deferred messages are redelivered with a backoff from 50 ms to one minute. The
	// functions must be safe for concurrent use and may call the broker.
	FailOpen    func(queue string) error
	FailReceive func(d *settle.Delivery) error
	FailSettle  func(d *settle.Delivery, v settle.Verdict) error
	// FailPublish, if set, is called before a message is published or redriven. An error fails it.
	FailPublish func(queue string, m settle.Message) error

	// Middleware wraps every publish. The first is outermost.
	Middleware []settle.PublishMiddleware

	mu     sync.Mutex // guards queues
	queues map[string]*Queue
}

// Queue returns the named queue, creating it on first use.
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

// has reports whether the named queue has been created.
func (b *Broker) has(name string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.queues[name] != nil
}

// Sever simulates a lost connection for every open session. Unsettled messages are requeued with an
// attempt spent, and their settlements fail with settle.ErrSessionLost.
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

// Publish enqueues messages. Message.To may name another queue of the broker. Headers have the same
// limits as on real backends. Body and Headers are not copied, so do not modify them afterwards.
func (q *Queue) Publish(ctx context.Context, msgs ...settle.Message) error {
	if through := q.broker.Middleware; len(through) > 0 || settle.IsDryRun(ctx) {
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
		if err := to.checkPublish(&m); err != nil {
			failed = append(failed, settle.FailedMessage{Index: i, Err: err})
			continue
		}
		new := &message{Message: m, published: time.Now()}
		if m.Expires > 0 {
			new.expires = new.published.Add(m.Expires)
		}
		if !to.enqueue(new) && m.Unique.Tell {
			failed = append(failed, settle.FailedMessage{Index: i, Err: fmt.Errorf("%s: key %q: %w", to.Name(), m.Unique.Key, settle.ErrDuplicate)})
		}
	}
	if failed != nil {
		return &settle.PublishError{Failed: failed, Total: len(msgs)}
	}
	return nil
}

// checkPublish returns the reason why the queue rejects a message, or nil.
func (q *Queue) checkPublish(m *settle.Message) error {
	if err := backend.CheckLifetime(m); err != nil {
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

// PublishAttempt enqueues a message whose next delivery has the given attempt, as if it had failed
// before.
func (q *Queue) PublishAttempt(attempt int, m settle.Message) {
	q.add(&message{Message: m, attempts: attempt - 1, published: time.Now()}, 0)
}

// Len returns the number of ready, delayed and unsettled messages.
func (q *Queue) Len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.size
}

// WaitEmpty blocks until Len is zero. If ctx ends first, it returns an error that wraps ctx.Err()
// and states how many messages remain.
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

// Messages returns the ready messages in delivery order, without removing them. Dead letters carry
// [settle.HeaderDeadCause] and the related headers.
func (q *Queue) Messages() []settle.Message {
	q.mu.Lock()
	defer q.mu.Unlock()
	var all []settle.Message
	for _, m := range q.levels.list() {
		all = append(all, m.Message)
	}
	return all
}

// deadLetter returns the copy of d for the dead-letter queue.
func deadLetter(source string, d *delivery, cause error) *message {
	m := d.message.Message
	m.Delay = 0
	m.Expires = 0
	m.To = ""
	m.Unique = settle.Unique{}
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
