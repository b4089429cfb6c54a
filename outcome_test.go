package settle

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// archives returns two custom events. "archived" requires the argument "reason".
func archives() map[string]func(Args) error {
	return map[string]func(Args) error{
		"archived": func(a Args) error {
			if a["reason"] == nil {
				return errors.New("it needs the argument reason")
			}
			return nil
		},
		"forwarded": func(Args) error { return nil },
	}
}

// An event that the source defines is applied. A source without custom events uses the fallback
// from Or. Every other case is a retry whose cause describes the mistake.
func TestEvent_ResolvesToItselfFallbackOrRetry(t *testing.T) {
	why := errors.New("why")
	archived := Event("archived", Args{"reason": "r"})
	for _, c := range []struct {
		name      string
		outcome   Outcome
		events    map[string]func(Args) error
		want      Action
		causeText string // in the cause
	}{
		{"known", archived, archives(), ActionEvent, ""},
		{"known, with a stand-in", archived.Or(Ack()), archives(), ActionEvent, ""},
		{"unknown", Event("archivd", nil), archives(), ActionRetry, `"archivd": the defined events are ["archived" "forwarded"]`},
		{"unknown, with a stand-in", Event("archivd", nil).Or(Ack()), archives(), ActionRetry, `"archivd": the defined events are`},
		{"none is declared", archived.Or(Ack()), map[string]func(Args) error{}, ActionRetry, `"archived": the defined events are []`},
		{"without its argument", Event("archived", nil).Or(Ack()), archives(), ActionRetry, `"archived": it needs the argument reason`},
		{"elsewhere", archived, nil, ActionRetry, `"archived": only queue tables`},
		{"elsewhere, with a stand-in", archived.Or(Drop(why)), nil, ActionDrop, "why"},
		{"elsewhere, with two", archived.Or(Event("forwarded", nil).Or(DeadLetter(why))), nil, ActionDeadLetter, "why"},
		{"elsewhere, with one that is none", archived.Or(Outcome{}), nil, ActionRetry, "only queue tables"},
		{"no event", Retry(why).Or(Ack()), nil, ActionRetry, "why"},
	} {
		t.Run(c.name, func(t *testing.T) {
			got := c.outcome.resolveEvent(c.events)
			assert.Equal(t, c.want, got.Action())
			if c.causeText == "" {
				assert.NoError(t, got.Cause())
				return
			}
			assert.ErrorContains(t, got.Cause(), c.causeText)
			assert.Equal(t, c.want == ActionRetry && c.causeText != "why", errors.Is(got.Cause(), ErrNoEvent))
		})
	}
	assert.Equal(t, NamedEvent{Name: "archived", Args: Args{"reason": "r"}}, *archived.Event(), "Or does not modify its receiver")
	assert.Equal(t, "event archived", archived.String())
}

// An event completes a message, even on its last attempt. Counts and logs use the event's name.
func TestEvent_IsCountedAndLoggedByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		var seen recorder
		f := newFake("jobs", Traits{Events: archives()})
		rt := &Runtime{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug})), Observer: &seen}
		sub := rt.Handle(f, func(_ context.Context, d *Delivery) Outcome {
			switch d.ID {
			case "good":
				return Event("archived", Args{"reason": "r"})
			default:
				return Event("archivd", nil)
			}
		}, Options{MaxAttempts: 2, DeadLetter: "dead"})
		r := start(t, rt)
		synctest.Wait()
		assert.Equal(t, map[string]int64{"archived": 0, "forwarded": 0}, sub.Status().Counts.Events, "defined events start with a count of zero")
		f.session(1).incoming <- []*Delivery{{ID: "good", Attempt: 2}}
		f.session(1).incoming <- []*Delivery{{ID: "unknown", Attempt: 1}}
		f.session(1).incoming <- []*Delivery{{ID: "unknown", Attempt: 2}}
		synctest.Wait()
		require.NoError(t, r.stop())

		verdicts := make(map[string]int)
		for _, s := range seen.results() {
			verdicts[s.Verdict.String()]++
		}
		assert.Equal(t, map[string]int{"archived": 1, "retry": 1, "dead-letter": 1}, verdicts)
		c := sub.Status().Counts
		assert.Equal(t, Counts{Retry: 1, DeadLetter: 1, Events: map[string]int64{"archived": 1, "forwarded": 0}}, c)
		assert.Contains(t, log.String(), "verdict=archived")
		assert.Contains(t, log.String(), "handler panicked or returned an invalid outcome")
	})
}

// A panic while validating an event's arguments is a failed attempt, like a panic in the handler.
func TestEvent_PanicInArgumentCheckIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("jobs", Traits{Events: map[string]func(Args) error{"archived": func(a Args) error { return a["reason"].(error) }}})
		rt := &Runtime{Logger: discard}
		sub := rt.Handle(f, func(context.Context, *Delivery) Outcome { return Event("archived", nil) }, Options{MaxAttempts: 2, DeadLetter: "dead"})
		batch := newFake("batch", f.traits)
		all := rt.HandleBatch(batch, func(_ context.Context, ds []*Delivery) []Outcome { return []Outcome{Event("archived", nil)} }, Options{MaxAttempts: 2, DeadLetter: "dead"})
		r := start(t, rt)
		synctest.Wait()
		f.session(1).incoming <- []*Delivery{{Attempt: 1}}
		batch.session(1).incoming <- []*Delivery{{Attempt: 1}}
		synctest.Wait()
		require.NoError(t, r.stop())
		assert.EqualValues(t, 1, sub.Status().Counts.Retry)
		assert.EqualValues(t, 1, all.Status().Counts.Retry)
	})
}

func snoozeFor(d time.Duration) Handler {
	return func(context.Context, *Delivery) Outcome { return Snooze(d) }
}

func TestSnooze_WaitsWhereTheSourceCan(t *testing.T) {
	for name, c := range map[string]struct {
		traits    Traits
		held      time.Duration
		want      Verdict
		shortened bool
	}{
		"at the source":        {traits: Traits{Snoozes: true, Delay: DelayBySource}, want: Verdict{Action: ActionSnooze, Delay: time.Hour}},
		"in the process":       {traits: Traits{Snoozes: true}, held: time.Hour, want: Verdict{Action: ActionSnooze}},
		"an older source":      {traits: Traits{Delay: DelayBySource}, held: time.Hour, want: Verdict{Action: ActionRelease}},
		"an older transaction": {traits: Traits{Delay: DelayBySource, Whole: true}, held: time.Second, want: Verdict{Action: ActionRelease}, shortened: true},
		"above the source's maximum": {
			traits: Traits{Snoozes: true, Delay: DelayBySource, LongestDelay: 10 * time.Minute},
			want:   Verdict{Action: ActionSnooze, Delay: 5 * time.Minute, Due: time.Date(2000, 1, 1, 1, 0, 0, 0, time.UTC)},
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRuntime(t, c.traits, Options{MaxAttempts: 1}, snoozeFor(time.Hour), func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
				var settledAt time.Time
				f.session(1).onSettle(func([]Settlement) { settledAt = time.Now() })
				began := time.Now()
				f.session(1).incoming <- deliveries("a")
				<-time.After(2 * time.Hour)
				synctest.Wait()
				done := f.session(1).settlements()
				require.Len(t, done, 1)
				done[0].Verdict.Due = done[0].Verdict.Due.UTC()
				assert.Equal(t, c.want, done[0].Verdict)
				assert.Equal(t, c.held, settledAt.Sub(began))
				assert.Equal(t, ActionSnooze, seen.results()[0].Verdict.Action, "observers see a snooze on every source")
				assert.Equal(t, Counts{Snooze: 1}, r.Status()[0].Counts)
				assert.Equal(t, c.shortened, len(seen.noticesOf(NoticeDelayTooLong)) == 1)
			})
		})
	}
}

func TestSnooze_NeitherOpensNorResetsTheBreaker(t *testing.T) {
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "fails" {
			return Retry(errTest)
		}
		return Snooze(time.Minute)
	}
	options := Options{Breaker: Breaker{After: 2, Pause: time.Hour}}
	withRuntime(t, Traits{Snoozes: true, Delay: DelayBySource}, options, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		f.session(1).incoming <- deliveries("fails", "a", "b", "c")
		synctest.Wait()
		assert.Equal(t, StateOpen, r.Status()[0].State)
		f.session(1).incoming <- deliveries("fails")
		synctest.Wait()
		assert.Equal(t, StatePaused, r.Status()[0].State)
	})
}

func TestSnooze_Outcome(t *testing.T) {
	assert.Equal(t, "snooze(1m0s)", Snooze(time.Minute).String())
	assert.Equal(t, 10*time.Millisecond, Snooze(-1).Delay())
	wrapped := fmt.Errorf("not ready: %w", &SnoozeError{Delay: time.Minute})
	assert.Equal(t, Snooze(time.Minute), Backoff{}.Outcome(3, wrapped))
}

func TestOutcomeAction(t *testing.T) {
	for _, c := range []struct {
		outcome Outcome
		want    Action
	}{
		{Outcome{}, ActionRetry},
		{Ack(), ActionAck},
		{Drop(nil), ActionDrop},
		{Retry(nil), ActionRetry},
		{RetryAfter(time.Second, nil), ActionRetry},
		{DeadLetter(nil), ActionDeadLetter},
		{Outcome{kind: outcomePanic}, ActionRetry},
	} {
		assert.Equal(t, c.want, c.outcome.Action(), c.outcome)
	}
}

func TestOutcomeString(t *testing.T) {
	assert.Equal(t, "ack", Ack().String())
	assert.Equal(t, "retry_after(1s): an error of the test", RetryAfter(time.Second, errTest).String())
	assert.Equal(t, "none", Outcome{}.String())
}
