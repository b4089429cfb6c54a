package settle

import (
	"fmt"
	"hash/maphash"
	"slices"
	"sync"
	"time"
)

// This file keeps lost sessions and leases from counting as crashes. A process that has lost a message
// can no longer take back the count that it stored, so a source reports both alike. Only a process that
// lives on knows better, and it applies two rules to the deliveries that it receives:
//
//   - If it has started the message before, that run did not kill it. It refunds the count that it
//     stored then. Each process thus adds at most one to the count, however often it loses the message.
//   - Among many processes, the count can still reach the limit. A process that has lost enough
//     sessions of its own to explain the count therefore runs the message once more. If the message
//     does crash, it takes that process and its memory with it.
//
// A handler that always ends its own session looks like a healthy one during a series of restarts. So
// the refunds are limited. The count then rises, which isolates the message from those that it keeps
// interrupting, and it is dead-lettered with a cause of its own.

const (
	// maxRefunds allows 30 consecutive losses with the app's MaxCrashes: the first two raise the count
	// to suspectCrashes, and the last four to the limit.
	maxRefunds = 24
	// maxLosses bounds the count that losses can explain to twice as much. Kafka's ledger stores up to 49.
	maxLosses = 16
	lossTTL   = 24 * time.Hour
	// shortestLease is how long receiving must fail before other processes may have lost their leases.
	shortestLease = time.Second
)

// survivals is what a subscription remembers of the interruptions that its process has outlived. It is
// safe for concurrent use.
type survivals struct {
	mu sync.Mutex // guards the fields below
	// The interrupted messages that were started last, in two generations. A settlement removes none,
	// because a lost session can undo it.
	current, previous map[uint64]startedRun
	losses            []time.Time // the last maxLosses, oldest first
}

// startedRun is the last run of a message in this process.
type startedRun struct {
	crashes int   // the count that it ran with; one more was stored
	losses  uint8 // see crashCount
}

// crashCount is the runtime's view of Delivery.Crashes. It is set on receipt.
type crashCount struct {
	losses    uint8 // the consecutive runs that this process has lost, up to maxRefunds+1
	refunded  bool  // the last of them does not count
	overLimit bool  // the delivery is dead-lettered without reaching the handler
}

func (c crashCount) exhausted() bool { return c.losses > maxRefunds }

// crashes returns d.Crashes without the count that this process refunds.
func (d *Delivery) crashes() int {
	if d.state.crashCount.refunded {
		return d.Crashes - 1
	}
	return d.Crashes
}

// runKey identifies the runs of a message between two outcomes, each of which resets its count. It
// covers the whole body, so that a crashing message gets no refund for a similar one.
func runKey(d *Delivery) uint64 {
	type run struct {
		id, key, jobType  string
		body              uint64
		attempts, snoozes int
	}
	return maphash.Comparable(keySeed, run{d.ID, d.Key, d.Type, maphash.Bytes(keySeed, d.Body), d.Attempt, d.Snoozes})
}

// noteStart records that the next count of d is stored.
func (s *survivals) noteStart(d *Delivery) {
	key := runKey(d)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil || len(s.current) >= max(maxHistory, d.state.sess.traits.Prefetch) {
		s.previous = s.current
		s.current = make(map[uint64]startedRun)
	}
	s.current[key] = startedRun{d.crashes(), d.state.crashCount.losses}
}

// noteLoss records a lost session, a lost lease or an outage. It ignores one that began before the last,
// so that the leases that one outage takes count once.
func (s *survivals) noteLoss(began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.losses); n > 0 && began.Before(s.losses[n-1]) {
		return
	}
	if len(s.losses) == maxLosses {
		s.losses = slices.Delete(s.losses, 0, 1)
	}
	s.losses = append(s.losses, time.Now())
}

// count returns the crashCount of an interrupted delivery that has just arrived.
func (s *survivals) count(d *Delivery, maxCrashes int) crashCount {
	key := runKey(d)
	s.mu.Lock()
	defer s.mu.Unlock()
	last, started := s.current[key]
	if !started {
		last, started = s.previous[key]
	}
	var c crashCount
	switch {
	case !started, d.Crashes < suspectCrashes: // the count was reset since, for example by a redrive
	case d.Crashes <= last.crashes: // a duplicate has run, which must not renew the refunds
		c.losses = last.losses
	default:
		c.losses = min(last.losses, maxRefunds) + 1
		c.refunded = !c.exhausted()
	}
	if d.Crashes >= isolatedCrashes+maxCrashes && !c.refunded {
		c.overLimit = c.exhausted() || !s.explains(d)
	}
	return c
}

// explains reports whether the losses since d was published account for its count. Half as many suffice,
// because the failure of one node reaches only some processes. The caller holds mu.
func (s *survivals) explains(d *Delivery) bool {
	n := 0
	for _, at := range s.losses {
		if time.Since(at) < lossTTL && !at.Before(d.Published) {
			n++
		}
	}
	return 2*n >= d.Crashes
}

// crashVerdict returns the verdict of a delivery that is over the limit.
func crashVerdict(d *Delivery) Verdict {
	cause := fmt.Errorf("%w: %d crashes, the last %d with no other suspect running", ErrCrashed, d.Crashes, d.Crashes-isolatedCrashes)
	if d.state.crashCount.exhausted() {
		cause = fmt.Errorf("settle: the session or lease was lost whenever the message ran, more than %d times in a row; "+
			"check whether its handler outlasts a timeout of the server or breaks the connection", maxRefunds)
	}
	return Verdict{Action: ActionDeadLetter, Cause: cause}
}
