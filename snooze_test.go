package settle

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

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
			want:   Verdict{Action: ActionSnooze, Delay: 5 * time.Minute}, shortened: true,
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
