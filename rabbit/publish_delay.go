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

// This file publishes delayed messages through the wait queue or exchange that retries also use.

// roundedDelay is a Delay that may keep a message for longer than requested.
type roundedDelay interface {
	actualDelay(time.Duration) time.Duration
}

// delayed readdresses a message to the queue or exchange in which it waits. It takes o by value, so
// that undelayed messages do not escape to the heap.
func (p *Publisher) delayed(o outgoing, m *settle.Message) (outgoing, error) {
	d := m.Delay
	if p.Delay == nil {
		return o, fmt.Errorf("rabbit: cannot delay the message by %v; set Publisher.Delay, such as rabbit.DelayLevels{}, or return settle.RetryAfter from its handler", d)
	}
	if _, longest := p.Delay.place(); d >= longest {
		return o, fmt.Errorf("rabbit: delay of %v too long: it must be under %v; publish the message later, or raise DelayLevels.Max if it sets this limit", d, longest)
	}
	if w, ok := p.Delay.(roundedDelay); ok && m.Expires > 0 && m.Expires <= w.actualDelay(d) {
		return o, fmt.Errorf("rabbit: the message would expire after %v, before its delay of %v ends; raise Expires", m.Expires, w.actualDelay(d))
	}
	if _, ok := asLevels(p.Delay); ok && len(o.key) > maxName {
		return o, fmt.Errorf("rabbit: a queue name of %d bytes is too long for DelayLevels; use at most %d bytes", len(o.key), maxName)
	}
	o.mandatory = true // a missing wait queue must not drop it silently
	o.delayedFor = o.key
	o.msg.Expiration = "" // it would end the delay; the expiry header remains
	p.Delay.send(o.key, &o, d)
	return o, nil
}

// delayTargets is the set of wait queues and exchanges that a Publisher has declared, bound or
// checked.
type delayTargets struct {
	mu    sync.Mutex // guards ready
	ready map[string]bool
}

func (w *delayTargets) has(place string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.ready[place]
}

func (w *delayTargets) set(place string, made bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ready == nil {
		w.ready = make(map[string]bool)
	}
	w.ready[place] = made
}

// ensureDelayTarget declares a PerDelay wait queue, or binds a delayed exchange, because no confirm
// would reveal a message lost there. It fails if the final queue does not exist. It waits for an
// unavailable server, as [Broker.Declare] does.
func (p *Publisher) ensureDelayTarget(ctx context.Context, o *outgoing, d time.Duration) error {
	if o.delayedFor == "" {
		return nil
	}
	if _, ok := asLevels(p.Delay); ok {
		return p.checkLevel(ctx, o)
	}
	var ensure func(*declarer) error
	switch w := p.Delay.(type) {
	case WaitQueue:
		if !w.PerDelay {
			return nil
		}
		ensure = func(at *declarer) error { return at.queue(ctx, w.waitQueue(o.delayedFor, d)) }
	case DelayedExchange:
		_, back := w.topology(o.delayedFor)
		ensure = func(at *declarer) error { return at.binding(ctx, &back) }
	default:
		return nil
	}
	place := cmp.Or(o.exchange, o.key)
	if p.delayTargets.has(place) {
		return nil
	}
	err := retryUnavailable(ctx, func(ctx context.Context) error {
		at := p.Broker.sideDeclarer().remembering(nil) // the publishing connection may be blocked
		defer at.close()
		if err := at.hasQueue(ctx, queueName(o.delayedFor), o.delayedFor); err != nil {
			return err
		}
		err := ensure(at)
		if place != o.key && isCode(err, amqp.AccessRefused) {
			return nil // rely on the consumer, which binds at each start
		}
		return err
	})
	if err == nil {
		p.delayTargets.set(place, true)
	}
	return err
}

// checkLevel fails if the final queue or the message's first level does not exist. Publishing to a
// missing exchange would close the channel, and leave other messages unconfirmed.
func (p *Publisher) checkLevel(ctx context.Context, o *outgoing) error {
	level := cmp.Or(o.exchange, o.key)
	if p.delayTargets.has(level) {
		return nil
	}
	needed := Topology{Queues: []Queue{{Name: o.delayedFor}, {Name: level}}}
	err := retryUnavailable(ctx, func(ctx context.Context) error {
		at := p.Broker.declarer(p.Broker.consuming) // the publishing connection may be blocked
		defer at.close()
		return at.hasAll(ctx, queueName(o.delayedFor), &needed)
	})
	if missing, ok := errors.AsType[*settle.ConfigError](err); ok && isCode(err, amqp.NotFound) {
		const fix = "start the queue's consumer with DeclareTopology and DelayLevels whose Max covers the delay, or pass its Topology to Broker.Declare"
		return settle.Permanent(fmt.Errorf("%w: %w; %s", missing.Err, settle.ErrUnroutable, fix)) // other messages may succeed
	}
	if err == nil {
		p.delayTargets.set(level, true)
	}
	return err
}

// delayError explains the error of a delayed message that was unroutable.
func (p *Publisher) delayError(o *outgoing, err error) error {
	if o.delayedFor == "" || !errors.Is(err, settle.ErrUnroutable) {
		return err
	}
	if w, ok := p.Delay.(WaitQueue); ok && w.PerDelay { // the next call declares it again
		p.delayTargets.set(o.key, false)
		return fmt.Errorf("rabbit: wait queue %q was deleted; publish the message again: %w", o.key, err)
	}
	return settle.Permanent(fmt.Errorf("rabbit: wait queue %q of queue %q does not exist; start its consumer with Delay and DeclareTopology, or use Broker.Declare: %w", cmp.Or(o.exchange, o.key), o.delayedFor, err))
}
