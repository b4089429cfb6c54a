package outbox_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/settlemq/settle/internal/testkit/services"
)

// This file has the scenarios that scripts/compare-relay.sh runs against the last release.

// A comparison is a scenario for a relay with the default settings, and the limits of its figures.
type comparison struct {
	name string
	scenario
	limit figures
}

// steady returns a flow of five transactions a second.
func steady(to string, perSecond int, from, until time.Duration) flow {
	return flow{to: to, count: perSecond / 5, from: from, until: until, every: 2 * tick}
}

// orders returns a flow of 40 transactions with three events, each of which has its own routing key.
func orders(names int, from time.Duration) flow {
	return flow{to: "order.", names: names, count: 3, from: from, until: from + 80*tick, every: 2 * tick}
}

func comparisons() []comparison {
	const s, ms = time.Second, time.Millisecond
	return []comparison{
		{"unreachable queue, quiet neighbour", scenario{
			wiring: byQueue, backlog: 5000, length: 70 * s, quiet: 40 * s, emails: 5,
			fault: fault{condition: unreachable, until: 70 * s},
		}, figures{p99: 2, tries: 5000, backlog: 60, updates: 1200}},
		{"unreachable topic, new neighbour", scenario{
			wiring: ofBroker, backlog: 5000, length: 60 * s, quiet: 45 * s, emails: 5,
			fault: fault{condition: unreachable, until: 60 * s},
		}, figures{p99: 2, tries: 5000, backlog: 60, updates: 1200}},
		{"slow confirm, then a burst", scenario{
			wiring: byQueue, distance: 60 * ms, backlog: 1, length: 6 * s, flows: []flow{{to: "reports", count: 5000, from: 5 * s}},
			fault: fault{condition: slow, latency: 3 * s, until: s},
		}, figures{p99: 1.5, backlog: 3}},
		{"slow calls", scenario{
			wiring: byQueue, backlog: 15000, length: 10 * s,
			fault: fault{condition: slow, latency: 1200 * ms, until: permanently},
		}, figures{p99: 2, backlog: 23}},
		{"silent partition", scenario{
			wiring: byQueue, keying: uniqueKeys, length: 70 * s, flows: []flow{steady("reports", 100, 0, 70*s)},
			fault: fault{condition: silent, someKeys: true, partitions: 6, until: 70 * s},
		}, figures{p99: 20, duplicates: 2000, tries: 2000, backlog: 90}},
		{"silent partition, other topic", scenario{
			wiring: ofBroker, keying: uniqueKeys, distance: 5 * ms, length: 60 * s,
			flows: []flow{steady("reports", 5, 0, 60*s), steady("emails", 5, tick, 60*s)},
			fault: fault{condition: silent, someKeys: true, from: 2 * s, until: 60 * s},
		}, figures{p99: 16, duplicates: 200, tries: 200, backlog: 90}},
		{"only destination silent", scenario{
			wiring: ofBroker, backlog: 20000, length: 120 * s,
			fault: fault{condition: silent, whole: true, until: 120 * s},
		}, figures{p99: 2, duplicates: 300, backlog: 70, updates: 1400}},
		{"events of one transaction", scenario{
			wiring: ofBroker, distance: 5 * ms, length: 8 * s, flows: []flow{orders(3, 0)},
			fault: fault{condition: healthy},
		}, figures{p99: 1, calls: 40}},
		{"events after a recovery", scenario{
			wiring: ofBroker, distance: 5 * ms, length: 68 * s, flows: []flow{orders(30, 0), orders(30, 60*s)},
			fault: fault{condition: silent, whole: true, from: 6 * s, until: 25*s + 50*ms}, // not in the instant of a retry
		}, figures{p99: 1, duplicates: 45, backlog: 25, calls: 120, reordered: 3}},
		{"burst to 12 routing keys", scenario{
			wiring: ofBroker, distance: 20 * ms, length: s, flows: []flow{{to: "order.", names: 12, count: 2048}},
			fault: fault{condition: healthy},
		}, figures{p99: 1, calls: 12, reordered: 12}},
		{"throttled topic", scenario{
			wiring: ofBroker, backlog: 4000, length: 40 * s, emails: 5,
			fault: fault{condition: throttled, latency: 10 * ms, from: 2 * s, until: permanently},
		}, figures{p99: 2, backlog: 45}},
		{"missing queue", scenario{
			wiring: byQueue, backlog: 5000, length: 20 * s, emails: 5,
			fault: fault{condition: absent, until: 20 * s},
		}, figures{p99: 2, tries: 5000, backlog: 25}},
		{"silent topic, busy neighbour", scenario{
			wiring: ofBroker, distance: 5 * ms, length: 40 * s, flows: []flow{steady("reports", 50, 0, 40*s), steady("emails", 50, 0, 40*s)},
			fault: fault{condition: silent, from: 2 * s, until: 40 * s},
		}, figures{p99: 2, duplicates: 100, tries: 2000, backlog: 45}},
		{"silent broker", scenario{
			wiring: ofBroker, length: 50 * s, reports: 10, emails: 10,
			fault: fault{condition: silent, whole: true, from: 2 * s, until: 50 * s},
		}, figures{p99: 2, duplicates: 120, backlog: 20}},
		{"broker restart", scenario{
			wiring: byQueue, length: 45 * s, reports: 20,
			fault: fault{condition: unreachable, whole: true, from: 2 * s, until: 42 * s},
		}, figures{p99: 2, backlog: 15, updates: 200}},
		{"slow custom publisher", scenario{
			wiring: custom, distance: 1500 * ms, length: 10 * s, flows: []flow{{to: "order.", names: 8, count: 4096}},
			fault: fault{condition: healthy},
		}, figures{p99: 8, calls: 24, reordered: 24}},
		{"custom publisher, unreachable destination", scenario{ // the backlog holds up the other destination
			wiring: custom, backlog: 8000, length: 80 * s, emails: 1,
			fault: fault{condition: unreachable, until: 80 * s},
		}, figures{p99: 100, backlog: 70, updates: 500}},
		{"20 of 5,000 destinations silent", scenario{
			wiring: ofBroker, distance: 5 * ms, length: 50 * s, flows: []flow{
				{to: "emails", names: 4980, count: 20, until: 50 * s, every: 2 * tick},
				{to: "reports", names: 20, count: 1, until: 50 * s, every: s},
			},
			fault: fault{condition: silent, until: 50 * s},
		}, figures{p99: 1.5, duplicates: 70, tries: 50, backlog: 60}},
		{"throttled partition", scenario{
			wiring: byQueue, keying: uniqueKeys, length: 50 * s, reports: 60,
			fault: fault{condition: throttled, someKeys: true, latency: 100 * ms, until: 50 * s},
		}, figures{p99: 25, backlog: 20}},
	}
}

// TestSimulation_Comparison checks the limits of each scenario. With SETTLE_FIGURES, it prints the figures instead.
func TestSimulation_Comparison(t *testing.T) {
	services.Extended(t)
	services.URL(t, services.Postgres)
	for _, c := range comparisons() {
		t.Run(c.name, func(t *testing.T) {
			c.defaults = true
			c.relays = 1
			simulateAnd(t, c.scenario, func(w *simulation) {
				if version := os.Getenv("SETTLE_FIGURES"); version != "" {
					fmt.Printf("| %s | %s | %v |\n", c.name, version, w.measure())
					return
				}
				w.checkEndings()
				w.checkKeyOrder()
				w.checkFigures(c.limit)
			})
		})
	}
}
