package rabbit

import (
	"context"
	"math"
	"time"

	"github.com/settlemq/settle"
)

// Delay selects where a message waits for a delayed retry or a snooze: [DelayLevels], [WaitQueue],
// [DelayedExchange] or [NoDelay]. A delay on the server survives restarts and reconnects. Prefer
// DelayLevels, unless all delays have the same length.
//
// With a nil Delay, the delivery waits unacknowledged in this process. That needs no other queue,
// but the delay ends early with the session, and waiting messages occupy the prefetch.
//
// A retry or a snooze may have any length. If it exceeds the consumer timeout in the process, or what the
// server holds in one pass, the message is republished and waits again, which spends no attempt.
type Delay interface {
	// place returns where the delay is spent, and the exclusive limit of one pass, or 0 for none.
	place() (settle.DelayPlace, time.Duration)
	// check validates the settings without the server.
	check(s *settings) error
	// open declares or checks the objects that the delay needs.
	open(ctx context.Context, o *opening) error
	// send addresses a copy to the queue or exchange in which it waits.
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
