package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file lets a message wait before it reaches its queue, where retries wait for the same queue.

// delayed has a message go to the place where it waits for its Delay, in place of its queue. It takes a copy, so that no other message is
// allocated for the sake of those that wait.
func (p *Publisher) delayed(o outgoing, m *settle.Message) (outgoing, error) {
	d := m.Delay
	if p.Delay == nil {
		return o, fmt.Errorf("rabbit: cannot delay the message by %v; set Publisher.Delay, such as rabbit.WaitQueue{}, or return settle.RetryAfter from its handler", d)
	}
	if _, longest := p.Delay.place(); d >= longest {
		return o, fmt.Errorf("rabbit: delay of %v too long: it must be under %v; publish the message later", d, longest)
	}
	if w, ok := p.Delay.(WaitQueue); ok && m.Expires > 0 && m.Expires <= w.lasts(d) {
		return o, fmt.Errorf("rabbit: the message would expire after %v, before its delay of %v ends; raise Expires", m.Expires, w.lasts(d))
	}
	o.mandatory = true // what finds no place to wait is not dropped in silence
	o.waits = o.key
	o.msg.Expiration = "" // its end would pass for that of the wait; the header stays
	p.Delay.send(o.key, &o, d)
	return o, nil
}

// waits are the places where messages wait that a publisher has made sure of.
type waits struct {
	mu   sync.Mutex // guards made
	made map[string]bool
}

func (w *waits) has(place string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.made[place]
}

func (w *waits) set(place string, made bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.made == nil {
		w.made = make(map[string]bool)
	}
	w.made[place] = made
}

// haveWait makes sure of the place where a message waits, if no confirm would tell that the message is lost there: of a wait queue of PerDelay,
// and of the way back from a delayed exchange. What would wait for a queue that does not exist is refused: nobody would ever see it. It waits for a
// server that is away, as [Broker.Declare] does.
func (p *Publisher) haveWait(ctx context.Context, o *outgoing, d time.Duration) error {
	if o.waits == "" {
		return nil
	}
	var ensure func(*declarer) error
	switch w := p.Delay.(type) {
	case WaitQueue:
		if !w.PerDelay {
			return nil
		}
		ensure = func(at *declarer) error { return at.queue(ctx, w.waiting(o.waits, d)) }
	case DelayedExchange:
		_, back := w.topology(o.waits)
		ensure = func(at *declarer) error { return at.binding(ctx, &back) }
	default:
		return nil
	}
	place := cmp.Or(o.exchange, o.key)
	if p.waits.has(place) {
		return nil
	}
	err := patient(ctx, func(ctx context.Context) error {
		at := p.Broker.declarer(p.Broker.consuming).remembering(nil) // the server may take nothing from who publishes
		defer at.close()
		if err := at.hasQueue(ctx, queueName(o.waits), o.waits); err != nil {
			return err
		}
		err := ensure(at)
		if place != o.key && isCode(err, amqp.AccessRefused) {
			return nil // who may not bind relies on the consumer, which does so at each start
		}
		return err
	})
	if err == nil {
		p.waits.set(place, true)
	}
	return err
}

// unwaited says what it means that a message which should wait reached no queue.
func (p *Publisher) unwaited(o *outgoing, err error) error {
	if o.waits == "" || !errors.Is(err, settle.ErrUnroutable) {
		return err
	}
	if w, ok := p.Delay.(WaitQueue); ok && w.PerDelay { // somebody deleted it: the next call has it declared again
		p.waits.set(o.key, false)
		return fmt.Errorf("rabbit: wait queue %q was deleted; publish the message again: %w", o.key, err)
	}
	return settle.Permanent(fmt.Errorf("rabbit: wait queue %q of queue %q does not exist; start its consumer with Delay and DeclareTopology, or use Broker.Declare: %w", o.key, o.waits, err))
}
