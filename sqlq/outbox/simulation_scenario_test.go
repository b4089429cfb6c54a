package outbox_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file chooses the scenario of a simulation.

// The relays' settings are small, so that a few hundred records make a backlog.
const (
	simulatedLanes   = 4
	simulatedBatch   = 8
	simulatedTimeout = 8 * time.Second
	simulatedLease   = 6 * time.Second
	simulatedBackoff = 2 * time.Second

	// leastRate is the time per confirm of a destination that just confirms four batches in time.
	leastRate = simulatedTimeout / (simulatedLanes*simulatedBatch + 2)
)

// wiring is the kind of a relay's publisher.
type wiring string

const (
	byQueue  wiring = "ByQueue"
	ofBroker wiring = "a broker's Publisher"
	custom   wiring = "a custom publisher"
)

// keying is how records get their keys.
type keying string

const (
	noKeys     keying = "no keys"
	uniqueKeys keying = "unique keys"
	fewKeys    keying = "a few keys per destination"
	sharedKeys keying = "keys that span destinations"
)

// A flow records transactions of count messages: one at from, and then one per interval until its end.
type flow struct {
	to                 string
	names              int // if above 1, the messages go to that many destinations in turn, whose names begin with to
	count              int
	from, until, every time.Duration
}

// destinationsAt returns the destinations of the flow's transaction at a time, if it has one.
func (f flow) destinationsAt(now time.Duration) []string {
	earlier := 0
	if now != f.from {
		if now < f.from || now >= f.until || (now-f.from)%f.every != 0 {
			return nil
		}
		earlier = f.count * int((now-f.from)/f.every)
	}
	destinations := make([]string, f.count)
	for i := range destinations {
		destinations[i] = f.to
		if f.names > 1 {
			destinations[i] += fmt.Sprint((earlier + i) % f.names)
		}
	}
	return destinations
}

// A scenario has the destinations emails and reports.
type scenario struct {
	seed            uint64
	wiring          wiring
	relays          int
	keying          keying
	backlog         int           // reports that are recorded when the fault begins
	emails, reports int           // records per second
	quiet           time.Duration // how long there are no emails
	routingKeys     int           // if above 1, the emails go to that many destinations
	burst           int           // reports that are recorded after a brief fault
	flows           []flow        // further records
	defaults        bool          // the relays have their default settings, and are woken by each transaction
	distance        time.Duration
	length          time.Duration
	fault           fault
	maxSends        int
	badRecords      bool          // a few emails are malformed or oversized
	restart         time.Duration // when the first relay is replaced, or 0
	crash           bool          // it is killed instead of stopped
}

func oneOf[T any](random *rand.Rand, values ...T) T { return values[random.IntN(len(values))] }

func newScenario(seed uint64) scenario {
	random := rand.New(rand.NewPCG(seed, 0))
	s := scenario{
		seed:       seed,
		wiring:     oneOf(random, byQueue, byQueue, ofBroker, ofBroker, custom),
		relays:     oneOf(random, 1, 1, 2, 3),
		keying:     oneOf(random, noKeys, uniqueKeys, fewKeys, sharedKeys),
		backlog:    oneOf(random, 0, 20, 100, 200),
		emails:     oneOf(random, 1, 3, 12),
		reports:    oneOf(random, 0, 1, 6),
		length:     24 * time.Second,
		maxSends:   1000,
		badRecords: random.IntN(4) == 0,
	}
	s.fault = fault{
		condition: oneOf(random, healthy, slow, throttled, throttled, silent, silent, full, absent, forbidden, unreachable),
		whole:     random.IntN(4) == 0,
		from:      oneOf(random, 0, 2*time.Second),
		until:     oneOf(random, 13*time.Second, 21*time.Second),
	}
	s.fault.someKeys = s.keying != noKeys && !s.fault.whole && random.IntN(3) == 0
	switch s.fault.condition {
	case slow:
		s.fault.latency = oneOf(random, 1500*time.Millisecond, 3*time.Second, 6*time.Second)
	case throttled:
		s.fault.latency = oneOf(random, leastRate/3, leastRate, 4*leastRate)
	case full, absent, forbidden:
		s.fault.latency = oneOf(random, 0, 0, 900*time.Millisecond, 3*time.Second)
	case unreachable:
		s.fault.whole = true
		s.fault.someKeys = false
	}
	if random.IntN(3) == 0 {
		s.restart = time.Duration(3+random.IntN(15)) * time.Second
		s.crash = random.IntN(2) == 0
	}
	s.vary(rand.New(rand.NewPCG(seed, 2)))
	return s
}

// vary adds the rarer circumstances to a scenario.
func (s *scenario) vary(random *rand.Rand) {
	s.quiet = oneOf(random, 0, 0, 11*time.Second)
	if s.wiring != byQueue {
		s.routingKeys = oneOf(random, 1, 3, 24) // a relay has separate entries for 16
	}
	switch f := &s.fault; {
	case f.condition == unreachable && random.IntN(3) > 0:
		f.whole = false
		s.backlog = oneOf(random, 100, 400) // it outlasts the pauses of the lanes
	case f.condition == slow && random.IntN(2) == 0:
		f.until = f.from + time.Second
		s.backlog = 1
		s.reports = 0
		s.burst = 150
	}
}

// burstAt returns the time of the burst, when every call of the fault has ended.
func (s scenario) burstAt() time.Duration {
	return s.fault.until + s.fault.latency.Round(time.Second) + time.Second
}

// destinationsAt returns the destinations of the transaction at a time, if there is one.
func (s scenario) destinationsAt(now time.Duration) (destinations []string) {
	add := func(to string, n int) { destinations = append(destinations, slices.Repeat([]string{to}, n)...) }
	if now == s.fault.from {
		add("reports", s.backlog)
	}
	if now == s.burstAt() {
		add("reports", s.burst)
	}
	if now%time.Second == 0 {
		add("reports", s.reports)
		if now >= s.quiet {
			add("emails", s.emails)
		}
	}
	for _, f := range s.flows {
		destinations = append(destinations, f.destinationsAt(now)...)
	}
	return destinations
}

// message returns the n-th record of the scenario.
func (s scenario) message(random *rand.Rand, n int, to string) settle.Message {
	m := settle.Message{ID: fmt.Sprint(n), To: to}
	switch s.keying {
	case uniqueKeys:
		m.Key = m.ID
	case fewKeys:
		m.Key = fmt.Sprint(to, random.IntN(12))
	case sharedKeys:
		m.Key = fmt.Sprint(random.IntN(40))
	}
	if s.badRecords && to == "emails" && random.IntN(15) == 0 {
		m.Type = oneOf(random, malformed, oversized)
	}
	if s.routingKeys > 1 && to == "emails" {
		m.To += fmt.Sprint(n % s.routingKeys)
	}
	return m
}
