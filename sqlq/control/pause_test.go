package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// assertPausedUntil checks that the queue is paused. The zero time means until Resume.
func assertPausedUntil(t *testing.T, ctl *Control, want time.Time) {
	t.Helper()
	q, err := ctl.Queue(t.Context(), "jobs")
	require.NoError(t, err)
	assert.True(t, q.Paused)
	assert.WithinDuration(t, want, q.PausedUntil, time.Microsecond)
}

func TestPauseUntil_NeverShortensAPause(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		var resumed time.Time
		soon := time.Now().Add(time.Hour)
		later := soon.Add(time.Hour)
		for _, step := range []struct{ until, want time.Time }{{soon, soon}, {later, later}, {soon, later}, {resumed, resumed}, {soon, resumed}} {
			require.NoError(t, f.ctl.PauseUntil(t.Context(), "jobs", step.until))
			assertPausedUntil(t, f.ctl, step.want)
		}
		require.NoError(t, f.ctl.Resume(t.Context(), "jobs"))
		require.NoError(t, f.ctl.PauseUntil(t.Context(), "jobs", soon))
		assertPausedUntil(t, f.ctl, soon)
	})
}

func TestReplacePause_SetsAnyEnd(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		soon := time.Now().Add(time.Hour)
		for _, until := range []time.Time{{}, soon.Add(time.Hour), soon, {}} {
			require.NoError(t, f.ctl.ReplacePause(t.Context(), "jobs", until))
			assertPausedUntil(t, f.ctl, until)
		}
		assert.ErrorContains(t, f.ctl.ReplacePause(t.Context(), "jobs", time.Now().Add(-time.Second)), "is in the past")
		assertPausedUntil(t, f.ctl, time.Time{})
	})
}
