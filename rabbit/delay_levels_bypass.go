package rabbit

import (
	"context"
	"errors"

	"github.com/settlemq/settle"
)

// This file protects DelayLevels from a policy with dead-letter-routing-key. That replaces the digits
// in the key of a message that leaves a level, so no binding of the next level matches. The server
// would keep the message indefinitely, and count it nowhere.

// bypass returns the objects that send a message with a foreign key to the exit queue. The consumer
// then delays it again for the remaining time.
//
// Existing level exchanges cannot gain an alternate exchange, so they pass every message to a filter
// that has one. The filter's bindings to itself match our own keys, and lead nowhere.
func (l DelayLevels) bypass(queue string) Topology {
	exit := exitQueue(queue).Name
	filter := queue + waitSuffix + ".0s" // permissions for the levels also match this name
	t := Topology{
		Exchanges: []Exchange{{Name: exit, Kind: Fanout}, {Name: filter, Kind: Topic, Alternate: exit}},
		// The filter must be complete before a level is bound to it, or messages would be duplicated.
		Bindings: []Binding{
			{Exchange: exit, Queue: exit},
			{Exchange: filter, Key: "0.#", ToExchange: filter},
			{Exchange: filter, Key: "1.#", ToExchange: filter},
		},
	}
	for level := range l.levels() - 1 { // no level dead-letters to the highest
		t.Bindings = append(t.Bindings, Binding{Exchange: levelName(queue, level), Key: "#", ToExchange: filter})
	}
	return t
}

// topologyWithBypass returns all objects that DeclareTopology declares for the levels.
func (l DelayLevels) topologyWithBypass(queue string) Topology {
	t := l.topology(queue)
	bypass := l.bypass(queue)
	t.Exchanges = append(t.Exchanges, bypass.Exchanges...)
	t.Bindings = append(t.Bindings, bypass.Bindings...)
	return t
}

// ensureBypass declares or checks the bypass. The levels work without it, so a rejection is a warning.
func (s *settings) ensureBypass(ctx context.Context, at *declarer, l DelayLevels) (err error) {
	t := l.bypass(s.queue)
	if !s.declare {
		err = at.hasAll(ctx, s.name(), &t)
	}
	if err == nil {
		err = s.declareLevels(ctx, at, &t)
	}
	if _, rejected := errors.AsType[*settle.ConfigError](err); !rejected {
		return err
	}
	if !s.state.everOpened.Load() {
		s.reg.Logger.Warn("rabbit: delay levels have no bypass", "error", err, "hint",
			`a policy with dead-letter-routing-key would strand retries; see "Declare delay levels yourself" in docs/rabbitmq.md`)
	}
	return nil
}
