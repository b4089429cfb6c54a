package rabbit

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// Declare declares the exchanges, queues and bindings of t, in that order. Objects that already
// exist with the same settings are unchanged. The Broker declares them again after every reconnect,
// until it is closed. A queue with Expires is redeclared only for that long.
//
// Declare validates t first and declares nothing if it is invalid or would lose messages. The error
// then joins one [*settle.ConfigError] per problem. An object that exists with different arguments
// also gives a ConfigError, which names the argument.
//
// If the server is unavailable, Declare retries until ctx ends, or for 30 seconds if ctx has no
// deadline.
func (b *Broker) Declare(ctx context.Context, t Topology) error {
	if err := t.check(); err != nil {
		return err
	}
	return retryUnavailable(ctx, func(ctx context.Context) error { return b.declare(ctx, &t) })
}

// retryUnavailable retries do while the server is unavailable, until ctx ends or for 30 seconds if
// ctx has no deadline.
func retryUnavailable(ctx context.Context, do func(context.Context) error) error {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultDeclareWait)
		defer cancel()
	}
	for failures := 1; ; failures++ {
		err := do(ctx)
		if err == nil || !isUnavailable(err) || ctx.Err() != nil {
			return err
		}
		if !ctxtime.Sleep(ctx, retryDelay(failures)) {
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		}
	}
}

// defaultDeclareWait matches the time for which a Runtime tries to start.
const defaultDeclareWait = 30 * time.Second

// isUnavailable reports whether err means that the server could not answer, so that a retry may
// succeed.
func isUnavailable(err error) bool {
	var config *settle.ConfigError
	var reply *amqp.Error
	switch {
	case errors.As(err, &config):
		return config.Transient
	case errors.As(err, &reply) && reply.Server:
		// A cluster without a majority answers with a timeout.
		return isTemporary(reply) || reply.Code == amqp.InternalError && strings.Contains(reply.Reason, "timed out")
	}
	return true
}

// declare makes one attempt.
func (b *Broker) declare(ctx context.Context, t *Topology) error {
	d := b.declarer(b.publishing).remembering(nil)
	defer d.close()
	if err := t.checkServer(ctx, d); err != nil {
		return err
	}
	return d.topology(ctx, t)
}

// topology declares the exchanges, queues and bindings of t, in that order.
func (d *declarer) topology(ctx context.Context, t *Topology) error {
	for i := range t.Exchanges {
		e := &t.Exchanges[i]
		if err := d.exchange(ctx, e); err != nil {
			return err
		}
		if e.Alternate == "" {
			continue
		}
		switch t.coverage(e.Alternate) {
		case allKeys:
			d.broker.noteAlternate(e.Name)
		case someKeys:
			d.broker.logger.Warn("rabbit: alternate exchange does not route every key",
				"exchange", e.Name, "alternate", e.Alternate, "hint", "messages with other keys are returned or dropped; use a Fanout exchange, or bind # on a Topic exchange")
		}
	}
	for i := range t.Queues {
		if err := d.queue(ctx, &t.Queues[i]); err != nil {
			return err
		}
	}
	for i := range t.Bindings {
		if err := d.binding(ctx, &t.Bindings[i]); err != nil {
			return err
		}
	}
	return nil
}

// checkServer rejects routes to objects that are neither in the topology nor on the server. AMQP
// cannot list the bindings of an existing exchange.
func (t *Topology) checkServer(ctx context.Context, d *declarer) error {
	for _, e := range t.Exchanges {
		if err := t.checkExchange(ctx, d, fmt.Sprintf("rabbit: exchange %q", e.Name), "Alternate", e.Alternate); err != nil {
			return err
		}
	}
	for _, q := range t.Queues {
		dl := q.DeadLetter
		if dl == nil {
			continue
		}
		source := fmt.Sprintf("rabbit: queue %q", q.Name)
		if err := t.checkExchange(ctx, d, source, "DeadLetter", dl.Exchange); err != nil {
			return err
		}
		if dl.Exchange != "" || slices.ContainsFunc(t.Queues, func(q Queue) bool { return q.Name == dl.Key }) {
			continue
		}
		if err := d.hasQueue(ctx, source, dl.Key); err != nil {
			return routeError(source, "DeadLetter", err)
		}
	}
	return nil
}

// checkExchange rejects a route through an exchange that does not exist.
func (t *Topology) checkExchange(ctx context.Context, d *declarer, source, setting, name string) error {
	if name == "" || slices.ContainsFunc(t.Exchanges, func(e Exchange) bool { return e.Name == name }) {
		return nil
	}
	if err := d.hasExchange(ctx, source, name); err != nil {
		return routeError(source, setting, err)
	}
	d.broker.logger.Info("rabbit: bindings of an exchange outside the topology are not checked",
		"of", source, "setting", setting, "exchange", name)
	return nil
}

// routeError explains that messages would be lost if err reports the missing target of a route.
func routeError(source, setting string, err error) error {
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && isCode(err, amqp.NotFound) {
		return &settle.ConfigError{
			Source: source, Setting: setting, Reason: config.Reason + ", so messages routed there would be dropped silently",
			Fix: "add it to the Topology, or declare it first", Err: config.Err,
		}
	}
	return err
}

// declarer makes declarations and checks for one goroutine, which closes it afterwards. Each
// rejection closes the channel, so the declarer opens channels as needed.
type declarer struct {
	broker *Broker
	open   func(context.Context) (*channel, error)
	ch     *channel // nil before the first

	remembers bool            // see remembering
	until     <-chan struct{} // see remembering
}

func (b *Broker) declarer(l *link) *declarer { return &declarer{broker: b, open: l.channel} }

// channel returns an open channel.
func (d *declarer) channel(ctx context.Context) (*channel, error) {
	if d.ch == nil || d.ch.IsClosed() || d.ch.abandoned.Load() {
		ch, err := d.open(ctx)
		if err != nil {
			return nil, err
		}
		d.ch = ch
	}
	return d.ch, nil
}

func (d *declarer) do(ctx context.Context, request func(*amqp.Channel) error) error {
	return d.doOnServer(ctx, func(ch *amqp.Channel, _ version) error { return request(ch) })
}

// doOnServer is like do, and passes the server's version. A request must not read d.ch, because it
// continues after a timeout, when the next request replaces that channel.
func (d *declarer) doOnServer(ctx context.Context, request func(*amqp.Channel, version) error) error {
	ch, err := d.channel(ctx)
	if err != nil {
		return err
	}
	return ch.do(ctx, func(native *amqp.Channel) error { return request(native, ch.server) })
}

func (d *declarer) close() {
	if d.ch != nil {
		d.broker.start(func() { _ = d.ch.Close() })
	}
}

// hasQueue and hasExchange return a ConfigError if the object does not exist.
func (d *declarer) hasQueue(ctx context.Context, source, name string) error {
	err := d.do(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclarePassive(name, true, false, false, false, nil)
		return err
	})
	return declareError(source, fmt.Sprintf("queue %q", name), err)
}

func (d *declarer) hasExchange(ctx context.Context, source, name string) error {
	err := d.do(ctx, func(ch *amqp.Channel) error {
		return ch.ExchangeDeclarePassive(name, Direct, true, false, false, false, nil)
	})
	return declareError(source, fmt.Sprintf("exchange %q", name), err)
}

// exchange declares an exchange. A plugin's type gets a separate connection, because servers before
// 4.0 close the connection for an unknown type.
func (d *declarer) exchange(ctx context.Context, e *Exchange) error {
	e = e.clone()
	on := d
	if !e.standard() {
		if _, err := d.channel(ctx); err != nil { // remember needs the regular connection
			return err
		}
		own := newLink(d.broker, "declaring")
		defer own.close(ctx)
		on = d.broker.declarer(own)
	}
	err := on.do(ctx, func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(e.Name, e.Kind, true, false, e.Internal, false, e.arguments())
	})
	if err == nil {
		d.rememberExchange(*e)
	}
	return declareError(fmt.Sprintf("rabbit: exchange %q", e.Name), fmt.Sprintf("exchange %q", e.Name), err)
}

func (d *declarer) queue(ctx context.Context, q *Queue) error {
	_, err := d.limitedQueue(ctx, q)
	return err
}

// limitedQueue declares a queue and returns its effective MaxDeliveries, which may differ for an
// existing queue.
func (d *declarer) limitedQueue(ctx context.Context, q *Queue) (deliveries int, err error) {
	q = q.clone()
	defer func() {
		if err == nil {
			d.rememberQueue(*q)
		}
	}()
	name := fmt.Sprintf("queue %q", q.Name)
	if q.existing == existingAny {
		if err := d.hasQueue(ctx, "rabbit: "+name, q.Name); !isCode(err, amqp.NotFound) {
			return 0, err
		}
	}
	var args amqp.Table
	declare := func(ch *amqp.Channel, server version) error {
		if args == nil {
			args = q.arguments(server)
		}
		_, err := ch.QueueDeclare(q.Name, !q.exclusive, false, q.exclusive, false, args)
		return err
	}
	deliveries = q.MaxDeliveries
	err = d.doOnServer(ctx, declare)
	limit, other := limitOf(err)
	switch {
	case !other || q.Kind != Quorum:
	case q.MaxDeliveries == 0 && limit == noLimit:
		// Queue arguments are immutable, and this queue may predate the server's default limit.
		d.broker.logger.Warn("rabbit: queue uses the server's default delivery limit of 20",
			"queue", q.Name, "dead letter", q.DeadLetter != nil,
			"hint", "messages past the limit are dead-lettered or dropped; set delivery-limit in a policy, or recreate the queue with MaxDeliveries")
		delete(args, limitArgument)
		deliveries = defaultDeliveryLimit + 1
		err = d.doOnServer(ctx, declare)
	case q.existing == existingLimit:
		has := limit
		if limit == noLimit && d.ch.server.atLeast(4, 0) {
			has = defaultDeliveryLimit
		}
		if has >= 0 && has < q.MaxDeliveries-q.spare-1 {
			break
		}
		args[limitArgument] = int64(limit)
		if limit == noLimit {
			delete(args, limitArgument)
		}
		deliveries = max(has, -1) + 1
		err = d.doOnServer(ctx, declare)
	}
	if q.Overflow == 0 && q.overflow() == RejectPublish && lacksOverflow(err) {
		return deliveries, dropHeadError("rabbit: "+name, q.Name, err)
	}
	return deliveries, declareError("rabbit: "+name, name, err)
}

func (d *declarer) binding(ctx context.Context, b *Binding) error {
	b = b.clone()
	err := d.do(ctx, func(ch *amqp.Channel) error {
		if b.Queue != "" {
			return ch.QueueBind(b.Queue, b.Key, b.Exchange, false, argumentTable(b.Arguments))
		}
		return ch.ExchangeBind(b.ToExchange, b.Key, b.Exchange, false, argumentTable(b.Arguments))
	})
	if err == nil {
		d.rememberBinding(*b)
	}
	return declareError(fmt.Sprintf("rabbit: binding %v", b), fmt.Sprintf("binding %v", b), err)
}
