package outbox_test

import (
	"fmt"
	"math/rand/v2"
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

// A scenario has the destinations emails and reports.
type scenario struct {
	seed            uint64
	wiring          wiring
	relays          int
	keying          keying
	backlog         int // reports that are recorded when the fault begins
	emails, reports int // records per second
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
	return s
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
	return m
}
