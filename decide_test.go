package settle

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// The cases cover each outcome below, at and past the attempt limit, and the limits of delays.
func TestDecide(t *testing.T) {
	cause := errors.New("cause")
	inProcess := Traits{}
	bySource := Traits{Delay: DelayBySource}
	never := Traits{Delay: NoDelay}
	short := Traits{LongestDelay: time.Minute}
	shortBySource := Traits{Delay: DelayBySource, LongestDelay: time.Minute}
	verdict := func(a Action, c error) decision { return decision{verdict: Verdict{Action: a, Cause: c}} }
	after := func(d time.Duration, c error) decision {
		return decision{verdict: Verdict{Action: ActionRetry, Delay: d, Cause: c}}
	}
	held := func(d time.Duration, c error) decision {
		return decision{verdict: Verdict{Action: ActionRetry, Cause: c}, hold: d}
	}
	tooLong := func(d time.Duration, problem error) decision {
		return decision{verdict: Verdict{Action: ActionRetry, Cause: cause}, tooLong: d, delayErr: problem}
	}
	inSteps := func(whole time.Duration, first decision) decision {
		first.whole = whole
		return first
	}
	panicked := Outcome{kind: outcomePanic, payload: cause}

	for _, c := range []struct {
		name           string
		outcome        Outcome
		attempt, limit int
		age            time.Duration
		traits         Traits
		want           decision
	}{
		{"ack below the cap", Ack(), 1, 3, 0, inProcess, verdict(ActionAck, nil)},
		{"ack at the cap", Ack(), 3, 3, 0, inProcess, verdict(ActionAck, nil)},
		{"drop below the cap", Drop(cause), 1, 3, 0, inProcess, verdict(ActionDrop, cause)},
		{"drop at the cap", Drop(cause), 3, 3, 0, inProcess, verdict(ActionDrop, cause)},
		{"dead-letter below the cap", DeadLetter(cause), 1, 3, 0, inProcess, verdict(ActionDeadLetter, cause)},
		{"dead-letter without a cap", DeadLetter(cause), 9, 0, 0, inProcess, verdict(ActionDeadLetter, cause)},
		{"retry below the cap", Retry(cause), 2, 3, 0, inProcess, verdict(ActionRetry, cause)},
		{"retry at the cap", Retry(cause), 3, 3, 0, inProcess, verdict(ActionDeadLetter, cause)},
		{"retry past the cap", Retry(cause), 4, 3, 0, inProcess, verdict(ActionDeadLetter, cause)},
		{"the first failure at a cap of 1", Retry(cause), 1, 1, 0, inProcess, verdict(ActionDeadLetter, cause)},
		{"retry without a cap", Retry(cause), math.MaxInt, 0, 0, inProcess, verdict(ActionRetry, cause)},
		{"retry_after where the source waits", RetryAfter(time.Second, cause), 1, 3, time.Hour, bySource, after(time.Second, cause)},
		{"retry_after where the runtime waits", RetryAfter(time.Second, cause), 1, 3, time.Hour, inProcess, held(time.Second, cause)},
		{"retry_after at the cap does not wait", RetryAfter(time.Second, cause), 3, 3, 0, inProcess, verdict(ActionDeadLetter, cause)},
		{"retry_after of nothing", RetryAfter(0, cause), 1, 3, 0, inProcess, verdict(ActionRetry, cause)},
		{"retry_after of less than nothing", RetryAfter(-time.Second, cause), 1, 3, 0, inProcess, verdict(ActionRetry, cause)},
		{"retry_after where nobody can wait", RetryAfter(time.Second, cause), 1, 3, 0, never, tooLong(time.Second, ErrNoDelay)},
		{"a delay at the longest", RetryAfter(time.Minute, cause), 1, 3, 0, shortBySource, inSteps(time.Minute, after(30*time.Second, cause))},
		{"a delay just under the longest", RetryAfter(time.Minute-1, cause), 1, 3, time.Hour, shortBySource, after(time.Minute-1, cause)},
		{"an age that makes the delay too long", RetryAfter(40*time.Second, cause), 1, 3, 20 * time.Second, short, inSteps(40*time.Second, held(20*time.Second, cause))},
		{"an age that does not", RetryAfter(40*time.Second, cause), 1, 3, 19 * time.Second, short, held(40*time.Second, cause)},
		{"a delay that overflows with its age", RetryAfter(math.MaxInt64, cause), 1, 3, time.Hour, short, inSteps(math.MaxInt64, held(0, cause))},
		{"no outcome below the cap", Outcome{}, 1, 3, 0, inProcess, verdict(ActionRetry, ErrNoOutcome)},
		{"no outcome at the cap", Outcome{}, 3, 3, 0, inProcess, verdict(ActionDeadLetter, ErrNoOutcome)},
		{"no outcome without a cap", Outcome{}, 1, 0, 0, inProcess, held(time.Second, ErrNoOutcome)},
		{"no outcome without a cap, the source waits", Outcome{}, 1, 0, 0, bySource, after(time.Second, ErrNoOutcome)},
		{"no outcome without a cap, nobody can wait", Outcome{}, 1, 0, 0, never, held(time.Second, ErrNoOutcome)},
		{"no outcome without a cap, the source paces", Outcome{}, 1, 0, 0, Traits{Delay: NoDelay, Paces: true, Whole: true}, after(time.Second, ErrNoOutcome)},
		{"a panic below the cap", panicked, 1, 3, 0, inProcess, verdict(ActionRetry, cause)},
		{"a panic at the cap", panicked, 3, 3, 0, inProcess, verdict(ActionDeadLetter, cause)},
		{"a panic without a cap", panicked, 1, 0, 0, inProcess, held(time.Second, cause)},
		{"a panic where a second is too long", panicked, 1, 0, 0, Traits{LongestDelay: time.Second}, inSteps(time.Second, held(500*time.Millisecond, cause))},
		{"an unknown attempt without a cap", Retry(cause), 0, 0, 0, Traits{AttemptUnknown: true}, verdict(ActionRetry, cause)},
	} {
		t.Run(c.name, func(t *testing.T) {
			assert.Equal(t, c.want, decide(c.outcome, c.attempt, c.age, c.limit, c.traits))
		})
	}
}

// For random inputs, a failure is never retried past the attempt limit, and a requested delay is
// either applied or reported.
func TestDecide_RespectsAttemptLimitAndDelay(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		o := Outcome{
			kind:  outcomeKind(rapid.IntRange(int(outcomeNone), int(outcomePanic)).Draw(t, "kind")),
			delay: time.Duration(rapid.Int64Min(0).Draw(t, "delay")),
		}
		attempt := rapid.IntRange(0, 10).Draw(t, "attempt")
		limit := rapid.IntRange(0, 10).Draw(t, "limit")
		traits := Traits{
			Delay:        DelayPlace(rapid.IntRange(0, 2).Draw(t, "place")),
			LongestDelay: time.Duration(rapid.Int64Min(0).Draw(t, "longest")),
		}
		got := decide(o, attempt, time.Duration(rapid.Int64Min(0).Draw(t, "age")), limit, traits)
		if limit > 0 && attempt >= limit && got.verdict.Action == ActionRetry {
			t.Fatalf("attempt %d of %d is retried: %+v", attempt, limit, got)
		}
		if got.verdict.Action == ActionRetry && o.kind == outcomeRetryAfter && o.delay > 0 {
			if got.delay() != o.delay && got.delayErr != ErrNoDelay {
				t.Fatalf("the delay %v is neither kept nor reported: %+v", o.delay, got)
			}
		}
		if got.hold < 0 || got.verdict.Delay < 0 {
			t.Fatalf("a negative wait: %+v", got)
		}
	})
}

func TestAttemptLimit_Boundaries(t *testing.T) {
	assert.False(t, overLimit(3, 3), "attempt number MaxAttempts is handled")
	assert.True(t, overLimit(4, 3), "the next one does not")
	assert.False(t, overLimit(1000, 0), "without a limit, every attempt is handled")
	assert.True(t, isLastAttempt(3, 3))
	assert.False(t, isLastAttempt(2, 3))
	assert.False(t, isLastAttempt(2, 0))
}

func TestPanic_WaitsWithoutLosingItsPosition(t *testing.T) {
	for name, c := range map[string]struct {
		traits            Traits
		wait, hold, delay time.Duration
		problem           error
	}{
		"unordered":                   {Traits{Delay: DelayBySource}, time.Minute, 0, time.Minute, nil},
		"keeps the position":          {Traits{Delay: DelayBySource, Ordered: true, KeepsPosition: true}, time.Minute, 0, time.Minute, nil},
		"would lose the position":     {Traits{Delay: DelayBySource, Ordered: true}, time.Minute, time.Minute, 0, nil},
		"one message at a time":       {Traits{Delay: DelayBySource, Sequential: true, Prefetch: 1}, time.Minute, time.Minute, 0, nil},
		"prefetched ones overtake it": {Traits{Delay: DelayBySource, Sequential: true, Prefetch: 2}, time.Minute, 0, time.Minute, nil},
		"too long to hold":            {Traits{Delay: DelayBySource, Ordered: true}, time.Hour, maxOrderedHold, 0, ErrDelayTooLong},
		"too long for the source":     {Traits{Delay: DelayBySource, LongestDelay: time.Minute}, time.Hour, 0, 30 * time.Second, nil},
	} {
		got := decide(Outcome{kind: outcomePanic, delay: c.wait}, 1, 0, 3, c.traits)
		assert.Equal(t, []any{c.hold, c.delay, c.problem}, []any{got.hold, got.verdict.Delay, got.delayErr}, name)
	}
}

// A message that is retried without a delay or an effective attempt limit is slowed down to about
// one attempt in 10 s. turns counts the attempts in one hour.
func TestRetry_IsPacedWithoutAttemptLimit(t *testing.T) {
	retry := func(context.Context, *Delivery) Outcome { return Retry(errTest) }
	counts := false
	most := sized(1000, 5000)
	turns := func(o Options, traits Traits) (n int) {
		withRuntime(t, traits, o, retry, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
			c := f.session(1)
			next := make(chan struct{}, 1)
			next <- struct{}{}
			c.onSettle(func(batch []Settlement) {
				if batch[0].Verdict.Delay > 0 {
					time.AfterFunc(batch[0].Verdict.Delay, func() { next <- struct{}{} })
				} else {
					next <- struct{}{}
				}
			})
			for end := time.After(time.Hour); n < most; n++ { // redeliver the message after each retry
				select {
				case <-next:
					ds := deliveries("a")
					if counts {
						ds[0].Attempt = n + 1
					}
					c.incoming <- ds
				case <-end:
					_ = r.stop()
					return
				}
			}
			_ = r.stop()
		})
		return n
	}
	for name, traits := range map[string]Traits{"held": {}, "by the source": {Delay: DelayBySource}, "no delay": {Delay: NoDelay}} {
		t.Run(name, func(t *testing.T) {
			assert.InDelta(t, 3600/10, turns(Options{}, traits), 30)
		})
	}
	assert.Equal(t, most, turns(Options{NoPacing: true}, Traits{}))
	capped := Options{MaxAttempts: 10_000, DeadLetter: "dead"}
	assert.InDelta(t, 3600/10, turns(capped, Traits{}), 30, "the broker does not count attempts, so MaxAttempts is never reached")
	counts = true
	assert.Equal(t, most, turns(capped, Traits{}), "no pacing is needed when MaxAttempts will end the retries")
}

// A message exceeds MaxAttempts because its settlements failed. The dead letter's cause includes
// the settlement error.
func TestDeadLetter_PastMaxAttemptsHasLastSettleError(t *testing.T) {
	o := Options{MaxAttempts: 2, DeadLetter: "dead"}
	withRuntime(t, Traits{}, o, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		c := f.session(1)
		c.onSettle(failWith(fmt.Errorf("the server ended the transaction: %w", ErrLeaseLost)))
		c.incoming <- deliveries("a")
		synctest.Wait()
		c.onSettle(nil)
		late := deliveries("a")
		late[0].Attempt = 3
		c.incoming <- late
		synctest.Wait()
		require.Len(t, c.settlements(), 1)
		cause := c.settlements()[0].Verdict.Cause
		assert.ErrorIs(t, cause, ErrTooManyAttempts)
		assert.ErrorContains(t, cause, "the server ended the transaction")
	})
}
