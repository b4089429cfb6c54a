package rabbit

import (
	"context"
	"math"
	"time"

	"github.com/settlemq/settle"
)

// Delay selects where a message waits for a delayed retry or a snooze: [WaitQueue],
// [DelayedExchange] or [NoDelay]. A delay on the server survives restarts and reconnects.
//
// With a nil Delay, the delivery waits unacknowledged in this process. That needs no other queue,
// but the delay ends early with the session, and waiting messages occupy the prefetch.
type Delay interface {
	// place says who waits, and the delay at which waiting ends to be possible; 0: none.
	place() (settle.DelayPlace, time.Duration)
	// check returns a ConfigError for what cannot be kept, before anything is sent.
	check(s *settings) error
	// open declares, or checks, what the delay needs on the server.
	open(ctx context.Context, o *opening) error
	// send points a copy at the place where it waits.
	send(queue string, out *outgoing, d time.Duration)
}

// longestServerDelay is the longest delay that the server's 32 bits of
// milliseconds can carry, 49 days.
const longestServerDelay = (math.MaxUint32 - 2) * time.Millisecond

// NoDelay retries immediately, whatever delay was requested, and logs a warning at start. Use it if
// handlers never return settle.RetryAfter, or if order matters more than the delay. A
// settle.Snooze still waits, in this process.
type NoDelay struct{}

func (NoDelay) place() (settle.DelayPlace, time.Duration) { return settle.NoDelay, 0 }

func (NoDelay) check(*settings) error { return nil }

func (NoDelay) open(context.Context, *opening) error { return nil }

func (NoDelay) send(string, *outgoing, time.Duration) {}
