package app_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
)

func TestWait_ErrorHasTheLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := migrated(t, openSQLite(t), app.Config{})
		flaky := job.Define[string]("flaky")
		flaky.Work(a.Router, func(context.Context, string, *settle.Delivery) error {
			time.Sleep(time.Second) // on the fake clock, so that Wait has begun
			return errBusy
		})
		emails := a.Queue("emails", 1, app.With(settle.Options{Backoff: settle.Backoff{Base: time.Hour, Min: time.Hour}}))
		id, err := flaky.Enqueue(t.Context(), emails, "ann")
		require.NoError(t, err)
		start(t, a.Run)

		for _, when := range []string{"fails during the wait", "has failed before"} {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
			_, err = job.Wait[struct{}](ctx, emails, id)
			cancel()
			assert.ErrorIs(t, err, job.ErrNotFinished, when)
			assert.ErrorIs(t, err, context.DeadlineExceeded, when)
			assert.ErrorContains(t, err, "the job's last error: mail server busy", when)
		}
	})
}
