package settle

import (
	"fmt"
	"time"
)

// minSnooze keeps a handler that always snoozes from spinning.
const minSnooze = 10 * time.Millisecond

// Snooze asks for redelivery after d without reporting a failure. It spends no attempt, does not
// affect the circuit breaker, and is counted separately from retries. A d below 10 ms counts as
// 10 ms.
//
// The message waits wherever a [RetryAfter] would. If the queue cannot delay a message for that
// long, the message is redelivered earlier. MaxAttempts does not limit snoozes; to limit them, read
// [Delivery].Snoozes or set [Message].Expires.
//
// If the source does not set [Traits].Snoozes, the runtime holds the message in memory for d and
// then releases it.
func Snooze(d time.Duration) Outcome {
	return Outcome{kind: outcomeSnooze, delay: max(d, minSnooze)}
}

// SnoozeError is the error form of [Snooze], for handlers that return an error. [Backoff.Outcome]
// converts it, also when it is wrapped.
type SnoozeError struct {
	Delay time.Duration
}

func (e *SnoozeError) Error() string { return fmt.Sprintf("settle: snoozed for %v", e.Delay) }

// postpone returns the decision that applies v after the given delay, or as late as the source
// allows. age is how long ago the delivery was received.
func postpone(v Verdict, delay, age time.Duration, t Traits) decision {
	if !t.Snoozes { // the source gets a plain release, which has no delay
		t.Delay = DelayInProcess
		t.Paces = false
	}
	made := decision{verdict: v}.withDelay(delay, age, t)
	if max(made.hold, made.verdict.Delay) < delay && v.Action == ActionSnooze {
		made.tooLong = delay
		made.delayErr = ErrDelayTooLong
	}
	return made
}

// forSource returns the verdict that a session with the given traits is asked to apply.
func (v Verdict) forSource(t *Traits) Verdict {
	switch {
	case v.Action == ActionSnooze && !t.Snoozes:
		v.Action = ActionRelease
	case v.Action == ActionRelease && t.Snoozes && v.Cause == ErrLimited:
		v.Action = ActionSnooze
		v.Deferred = true
	}
	return v
}
