package outbox

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists the running relays, and rejects those that share an outbox but not their destination.
// Each claims any record, so a part of the messages would reach the wrong queue.

// An outboxKey identifies an outbox within the process. Relays with equal keys share their records.
type outboxKey struct {
	db           any // a comparable value that identifies the database
	schema, side string
}

type registration struct {
	outbox outboxKey
	relay  *Relay
}

// running has this process's relays, and their destinations as far as they are known.
var running = struct {
	mu           sync.Mutex // guards the fields below
	relays       []*Relay
	destinations map[registration]string
}{destinations: make(map[registration]string)}

// Relayed returns the outbox of each relay that is running on db in this process, with or without a runtime.
func Relayed(db DB) (boxes []*Box) {
	handle := db.Database()
	running.mu.Lock()
	defer running.mu.Unlock()
	for _, r := range running.relays {
		if r.Box.db == handle {
			boxes = append(boxes, r.Box)
		}
	}
	return boxes
}

// addRunning adds r to the running relays.
func (r *Relay) addRunning() {
	running.mu.Lock()
	defer running.mu.Unlock()
	running.relays = append(running.relays, r)
}

// removeRunning undoes addRunning and register.
func (r *Relay) removeRunning() {
	running.mu.Lock()
	defer running.mu.Unlock()
	running.relays = slices.DeleteFunc(running.relays, func(other *Relay) bool { return other == r })
	maps.DeleteFunc(running.destinations, func(of registration, _ string) bool { return of.relay == r })
}

// register counts r as a relay of an outbox until removeRunning is called. It fails if another relay of that
// outbox has a different destination.
func (r *Relay) register(outbox outboxKey) error {
	own := destinationOf(r.Publisher)
	if own == "" {
		return nil
	}
	running.mu.Lock()
	defer running.mu.Unlock()
	for other, destination := range running.destinations {
		if other.outbox == outbox && other.relay != r && destination != own {
			return &settle.ConfigError{
				Source: r.Name(), Setting: "Publisher",
				Reason: fmt.Sprintf("it sends to %s, but another relay of this outbox sends to %s, and either may claim any record", own, destination),
				Fix:    "run one relay with outbox.ByQueue and enqueue with job.To, or use an outbox for each destination",
			}
		}
	}
	running.destinations[registration{outbox, r}] = own
	return nil
}

// registerResolved is like register, with a key that is the same for every DB value of the database and
// every spelling of the schema.
func (r *Relay) registerResolved(ctx context.Context, t *tables) error {
	if destinationOf(r.Publisher) == "" {
		return nil
	}
	db, err := r.Box.identifyDatabase(ctx)
	if err != nil {
		return r.Box.explain("identifying the database", err)
	}
	return r.register(outboxKey{db: db, schema: t.side.Place(), side: t.side.Name})
}

// identifyDatabase returns a value for [outboxKey].
func (b *Box) identifyDatabase(ctx context.Context) (any, error) {
	if b.db.Server == (settle.Server{}) {
		return b.db.Shared(ctx)
	}
	id := struct {
		server   settle.Server
		database string // MySQL's databases are schemas
	}{server: b.db.Server}
	if b.db.Dialect.Name() != "postgres" {
		return id, nil
	}
	_, err := b.store.QueryRow(ctx, b.db.DB, "SELECT current_database()", schema.Args{}, &id.database)
	return id, err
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
	queue := settle.Place{Broker: to.Broker, Schema: to.Schema, Queue: to.Queue}.ControlName() // one spelling of a topic
	return fmt.Sprintf("%s %q", to.Broker, queue)
}
