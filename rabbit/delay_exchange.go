package rabbit

import (
	"context"
	"errors"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
)

// DelayedExchange delays messages in an exchange of the delayed-message plugin, named
// "<queue>.delay". The start fails if the server lacks the plugin, which does not exist for
// RabbitMQ 4.3 and later.
//
// The plugin does not confirm delivery to the queue, so the exchange is bound at each start, even
// without DeclareTopology. Delayed messages are stored on a single node. Prefer [DelayLevels] if that
// node can fail.
type DelayedExchange struct{}

const delayedKind = "x-delayed-message"

func delayExchange(queue string) string { return queue + ".delay" }

func (DelayedExchange) place() (settle.DelayPlace, time.Duration) {
	return settle.DelayBySource, longestServerDelay
}

func (DelayedExchange) check(*settings) error { return nil }

func (DelayedExchange) open(ctx context.Context, o *opening) error {
	exchange, binding := DelayedExchange{}.topology(o.queue)
	var err error
	if o.declare {
		err = o.decl.exchange(ctx, &exchange)
	} else {
		err = o.decl.hasExchange(ctx, o.name(), exchange.Name)
	}
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && config.Setting == hook.SettingKind {
		return &settle.ConfigError{
			Source: o.name(), Setting: "Delay",
			Reason: "DelayedExchange needs the delayed-message plugin, which the server (" + o.decl.ch.server.String() + ") does not have",
			Fix:    "use DelayLevels or WaitQueue, or enable rabbitmq_delayed_message_exchange (RabbitMQ 4.2 and earlier)", Err: config.Err,
		}
	}
	if err != nil {
		return o.nameSetting("Delay", err)
	}
	return o.nameSetting("Delay", o.decl.binding(ctx, &binding))
}

// topology returns a queue's delay exchange and the binding from that exchange to the queue.
func (DelayedExchange) topology(queue string) (Exchange, Binding) {
	name := delayExchange(queue)
	return Exchange{Name: name, Kind: delayedKind, Arguments: map[string]any{"x-delayed-type": Direct}}, Binding{Exchange: name, Queue: queue, Key: queue}
}

// send clears mandatory, because the plugin returns every message that it delays.
func (DelayedExchange) send(queue string, out *outgoing, d time.Duration) {
	out.exchange = delayExchange(queue)
	out.key = queue
	out.mandatory = false
	out.setDue(time.Now().Add(d))
	out.msg.Headers[delayHeader] = milliseconds(d)
}
