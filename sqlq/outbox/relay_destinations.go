package outbox

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/settlemq/settle"
)

// This file warns of relays that share an outbox but not their destination. Each claims any record, so
// a part of the messages would reach the wrong queue.

// running has the relays of this process whose destination is known.
var running struct {
	mu     sync.Mutex // guards relays
	relays []*Relay
}

// noteDestination compares r with the running relays of its outbox. It counts as running until end is called.
func (r *Relay) noteDestination() (end func()) {
	own := destinationOf(r.Publisher)
	if own == "" {
		return func() {}
	}
	r.destination = own
	running.mu.Lock()
	others := slices.Clone(running.relays)
	running.relays = append(running.relays, r)
	running.mu.Unlock()
	for _, other := range others {
		if other.Box.db == r.Box.db && other.Box.Place() == r.Box.Place() && other.destination != own {
			r.Box.o.Logger.Warn("outbox: relays have different destinations", "outbox", r.Box.name, "destination", own, "other_destination", other.destination,
				"hint", "any relay may send any record; run one relay with outbox.ByQueue and enqueue with job.To, or use an outbox for each destination")
			break
		}
	}
	return func() {
		running.mu.Lock()
		defer running.mu.Unlock()
		running.relays = slices.DeleteFunc(running.relays, func(other *Relay) bool { return other == r })
	}
}

// destinationOf describes where p sends messages. It returns "" for a custom publisher.
func destinationOf(p settle.Publisher) string {
	var to settle.Place
	switch p := p.(type) {
	case router:
		var all []string
		for _, name := range p.names() {
			all = append(all, destinationOf(p[name]))
		}
		return strings.Join(all, ", ")
	case interface{ Place() settle.Place }:
		to = p.Place()
	case interface{ Destination() settle.Place }:
		to = p.Destination()
	default:
		return ""
	}
	if to.Exchange != "" {
		return fmt.Sprintf("%s exchange %q with key %q", to.Broker, to.Exchange, to.Queue)
	}
	return fmt.Sprintf("%s %q", to.Broker, strings.TrimPrefix(to.Schema+"."+to.Queue, "."))
}
