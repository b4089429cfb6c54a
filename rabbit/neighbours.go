package rabbit

import (
	"context"
	"fmt"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file looks, before the first session, at the queues beside the consumed one that somebody else declared: whether dead letters stay where
// they go, and whether what waits comes back.

// lookAtNeighbours refuses what would lose each message that waits, or have failing messages turn for ever. What may lose some is told.
func (o *opening) lookAtNeighbours(ctx context.Context) error {
	if err := o.lookAtDeadLetter(ctx); err != nil {
		return err
	}
	return o.lookAtWaitQueue(ctx)
}

// warn has something told once the session is open.
func (o *opening) warn(format string, args ...any) {
	o.warnings = append(o.warnings, fmt.Sprintf("rabbit: "+format, args...))
}

func (o *opening) lookAtDeadLetter(ctx context.Context) error {
	name := o.reg.DeadLetter
	if name == "" || o.declare && o.at.same(ctx, o.deadLetterQueue()) {
		return nil
	}
	f, err := o.at.ask(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	if f.kind == "" || f.kind == streamKind { // it does not tell all, or whoever uses a stream has said how long it keeps what
		return nil
	}
	if ends := f.ends(); ends != "" {
		o.warn("the dead-letter queue %q %s", name, ends)
	}
	when, fix := "", "declare it without x-message-ttl"
	if by := f.drops(); f.ttl {
		when = "when they expire (x-message-ttl)"
	} else if by != "" {
		when, fix = "when it is full ("+by+")", "declare it with x-overflow reject-publish"
	}
	switch to := f.deadLetter; {
	case when == "":
	case to == nil:
		o.warn("the dead-letter queue %q silently drops dead letters %s; %s", name, when, fix)
	case to.Exchange != "":
		o.warn("the dead-letter queue %q forwards dead letters to exchange %q %s: if they come back to this queue, a failing message loops indefinitely; %s", name, to.Exchange, when, fix)
	case to.Key == o.queue:
		return o.refuse("DeadLetter", fmt.Sprintf("queue %q returns dead letters to this queue %s, so a failing message would loop indefinitely", name, when),
			"name a queue that keeps dead letters; use settle.RetryAfter for delayed retries")
	}
	return nil
}

func (o *opening) lookAtWaitQueue(ctx context.Context) error {
	if _, waits := o.delay.(WaitQueue); !waits || o.declare {
		return nil
	}
	name := o.queue + waitSuffix
	f, err := o.at.ask(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	if f.kind == "" {
		return nil
	}
	if ends := f.ends(); ends != "" {
		o.warn("the wait queue %q %s", name, ends)
	}
	const fix = `declare it with x-dead-letter-exchange "" and x-dead-letter-routing-key %q`
	switch back := f.deadLetter; {
	case back == nil:
		o.warn("the wait queue %q has no x-dead-letter-exchange: unless a policy routes it to this queue, every delayed message is lost; "+fix, name, o.queue)
	case back.Exchange != "":
		if err := o.at.hasExchange(ctx, o.name(), back.Exchange); isCode(err, amqp.NotFound) {
			return routeError(o.name(), "Delay", err)
		}
	case back.Key != o.queue:
		return o.refuse("Delay", "a message in wait queue "+strconv.Quote(name)+" does not come back to this queue (x-dead-letter-routing-key)", fmt.Sprintf(fix, o.queue))
	case !back.AtLeastOnce:
		o.warn("the wait queue %q lacks x-dead-letter-strategy at-least-once, so a delayed message can be lost; declare it as a quorum queue with that strategy and x-overflow reject-publish", name)
	}
	return nil
}

// same reports whether the server has a queue just as we declare it. One that is gone by now is declared.
func (d *declarer) same(ctx context.Context, q *Queue) bool {
	return d.do(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(q.Name, true, false, false, false, q.arguments(d.ch.server))
		return err
	}) == nil
}
