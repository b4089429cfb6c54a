package settle

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"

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
