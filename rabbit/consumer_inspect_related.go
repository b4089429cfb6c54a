package rabbit

import (
	"context"
	"fmt"
	"strconv"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file inspects the dead-letter queue and the wait queue before the first session, if they were
// declared elsewhere. Dead letters must stay in their queue, and delayed messages must return.

// inspectRelated rejects a setup that loses every delayed message or makes failing messages loop. It
// warns about a setup that may lose some messages.
func (o *opening) inspectRelated(ctx context.Context) error {
	if err := o.inspectDeadLetter(ctx); err != nil {
		return err
	}
	return o.inspectWaitQueue(ctx)
}

// warn records a warning, to be reported once the session is open.
func (o *opening) warn(format string, args ...any) {
	o.warnings = append(o.warnings, fmt.Sprintf("rabbit: "+format, args...))
}

func (o *opening) inspectDeadLetter(ctx context.Context) error {
	name := o.reg.DeadLetter
	if name == "" || o.declare && o.decl.compare(ctx, o.deadLetterQueue()) == nil {
		return nil
	}
	f, err := o.decl.probeQueue(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	if f.kind == "" || f.kind == streamKind { // unknown, or a stream, whose retention is deliberate
		return nil
	}
	if ends := f.lifetimeWarning(); ends != "" {
		o.warn("the dead-letter queue %q %s", name, ends)
	}
	when := ""
	fix := "declare it without x-message-ttl"
	by := f.dropHeadLimit()
	if f.ttl {
		when = "when they expire (x-message-ttl)"
	} else if by != "" {
		when = "when it is full (" + by + ")"
		fix = "declare it with x-overflow reject-publish"
	}
	switch to := f.deadLetter; {
	case when == "":
	case to == nil:
		o.warn("the dead-letter queue %q silently drops dead letters %s; %s", name, when, fix)
	case to.Exchange != "":
		o.warn("the dead-letter queue %q forwards dead letters to exchange %q %s: if they come back to this queue, a failing message loops indefinitely; %s", name, to.Exchange, when, fix)
	case to.Key == o.queue:
		return o.configError("DeadLetter", fmt.Sprintf("queue %q returns dead letters to this queue %s, so a failing message would loop indefinitely", name, when),
			"name a queue that keeps dead letters; use settle.RetryAfter for delayed retries")
	}
	return nil
}

func (o *opening) inspectWaitQueue(ctx context.Context) error {
	if _, waits := o.delay.(WaitQueue); !waits || o.declare {
		return nil
	}
	name := o.queue + waitSuffix
	f, err := o.decl.probeQueue(ctx, name)
	if err != nil {
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	if f.kind == "" {
		return nil
	}
	if ends := f.lifetimeWarning(); ends != "" {
		o.warn("the wait queue %q %s", name, ends)
	}
	const fix = `declare it with x-dead-letter-exchange "" and x-dead-letter-routing-key %q`
	switch back := f.deadLetter; {
	case back == nil:
		return o.configError("Delay", "wait queue "+strconv.Quote(name)+" has no x-dead-letter-exchange, so it would drop every delayed message", fmt.Sprintf(fix, o.queue))
	case back.Exchange != "":
		if err := o.decl.hasExchange(ctx, o.name(), back.Exchange); isCode(err, amqp.NotFound) {
			return routeError(o.name(), "Delay", err)
		}
	case back.Key != o.queue:
		return o.configError("Delay", "a message in wait queue "+strconv.Quote(name)+" does not come back to this queue (x-dead-letter-routing-key)", fmt.Sprintf(fix, o.queue))
	case !back.AtLeastOnce:
		o.warn("the wait queue %q lacks x-dead-letter-strategy at-least-once, so a delayed message can be lost; declare it as a quorum queue with that strategy and x-overflow reject-publish", name)
	}
	return nil
}

// compare returns nil if the server's queue has exactly the arguments of q. It declares q if it is
// missing.
func (d *declarer) compare(ctx context.Context, q *Queue) error {
	return d.doOnServer(ctx, func(ch *amqp.Channel, server version) error {
		_, err := ch.QueueDeclare(q.Name, true, false, false, false, q.arguments(server))
		return err
	})
}
