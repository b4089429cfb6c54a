package job_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

// ignoringCancellation ignores a cancelled sleep, as docs/steps.md advises.
func ignoringCancellation(b branch) branch {
	return mapError(b, func(err error) error {
		if errors.Is(err, context.Canceled) {
			return nil
		}
		return err
	})
}

// runnerWithShutdown returns a runner whose first run is cancelled after the given time, as by the drain
// deadline. With zero, it is cancelled before the handler starts.
func runnerWithShutdown(t *testing.T, after time.Duration, work branch) *jobtest.Runner {
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error { return work(ctx) })
	runs := 0
	shutsDown := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		runs++
		switch {
		case runs > 1:
		case after == 0:
			cancel(settle.ErrDraining)
		default:
			time.AfterFunc(after, func() { cancel(settle.ErrDraining) })
		}
		return router.Handler()(ctx, d)
	}
	return jobtest.NewRunner(t, shutsDown, order, "")
}

func TestSleep_SurvivesAShutdownIfTheHandlerIgnoresCancellation(t *testing.T) {
	reminder := ignoringCancellation(sleepsADay)
	handlers := map[string]branch{
		"on the handler's goroutine": reminder,
		"on another goroutine":       group(reminder, returns(nil)),
		"followed by a dead letter": func(ctx context.Context) error {
			if err := reminder(ctx); err != nil {
				return err
			}
			return settle.Permanent(errDeclined)
		},
	}
	for moment, tt := range map[string]struct{ after, delay time.Duration }{
		"before the call": {0, 0}, // the next run begins the sleep
		"during the call": {time.Millisecond, 24 * time.Hour},
	} {
		for name, work := range handlers {
			t.Run(moment+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := runnerWithShutdown(t, tt.after, work)
					first := r.Run()
					require.Equal(t, settle.ActionSnooze, first.Action())
					assert.Equal(t, tt.delay, first.Delay().Round(time.Hour))

					next := r.Run()
					assert.Equal(t, settle.ActionSnooze, next.Action())
					assert.Equal(t, 24*time.Hour, next.Delay().Round(time.Hour))
				})
			})
		}
	}
}

// The runtime releases a job that fails after the drain deadline, which counts no snooze.
func TestSleep_FailsIfTheHandlerReturnsAnEarlierShutdown(t *testing.T) {
	o := runnerWithShutdown(t, 0, sleepsADay).Run()
	assert.Equal(t, settle.ActionRetry, o.Action())
	assert.ErrorIs(t, o.Cause(), context.Canceled)
}

func TestSleep_EndsIfOnlyTheHandlerCancelsTheFirstStep(t *testing.T) {
	o := runnerOf(t, ignoringCancellation(sleepsInACancelledBranch)).Run()
	assert.Equal(t, settle.Ack(), o)
}
