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

// remindUntil runs reminder concurrently with pay, and then cancels it with cause. It returns the
// reminder's error.
func remindUntil(ctx context.Context, reminder, pay branch, cause error) error {
	reminding, cancel := context.WithCancelCause(ctx)
	reminded := make(chan error)
	go func() { reminded <- reminder(reminding) }()
	_ = pay(ctx)
	cancel(cause)
	return <-reminded
}

func TestSleep_ReturnsWhenTheHandlerCancelsIt(t *testing.T) {
	for name, cause := range map[string]error{"without a cause": context.Canceled, "with a cause": errors.New("paid")} {
		t.Run(name, func(t *testing.T) {
			logged := captureLog(t)
			synctest.Test(t, func(t *testing.T) {
				r := runnerOf(t, func(ctx context.Context) error {
					pay := inTurn(charges(time.Second, nil), returnsAfter(time.Millisecond, nil))
					err := remindUntil(ctx, sleepsADay, pay, cause)
					assert.ErrorIs(t, err, context.Canceled)
					return inTurn(inStep("ship", returns(nil)), sleeps("delivery", time.Hour))(ctx)
				})
				assert.Equal(t, time.Hour, r.Run().Delay().Round(time.Minute))
				assert.Contains(t, r.Steps(), "ship")
				r.Advance(time.Hour)
				assert.Equal(t, settle.Ack(), r.Run())
			})
			assert.Empty(t, logged.String())
		})
	}
}

// sleepsInACancelledBranch calls Sleep on a new goroutine, with a context that is already cancelled.
func sleepsInACancelledBranch(ctx context.Context) error {
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	slept := make(chan error)
	go func() { slept <- sleepsADay(cancelled) }()
	return <-slept
}

func TestSleep_ReportsAnEarlierCancellationOfItsBranch(t *testing.T) {
	o := runnerOf(t, func(ctx context.Context) error {
		require.NoError(t, charges(0, nil)(ctx))
		assert.ErrorIs(t, sleepsInACancelledBranch(ctx), context.Canceled)
		return nil
	}).Run()
	assert.Equal(t, settle.Ack(), o)
}

// These handlers do not expect a cancellation, and must sleep as they do in release 51f87df.
func TestSleep_LastsIfTheHandlerReturnsItsCancellation(t *testing.T) {
	for name, work := range map[string]branch{
		"a branch with the context of a finished group": sleepsInACancelledBranch,
		"a branch that cancels the others when it ends": func(ctx context.Context) error {
			return remindUntil(ctx, sleepsADay, charges(time.Second, nil), nil)
		},
		"the same, with a cause": func(ctx context.Context) error {
			return remindUntil(ctx, sleepsADay, charges(time.Second, nil), errors.New("paid"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				// The first step reads the stored steps, which a cancellation would interrupt.
				r := runnerOf(t, inTurn(inStep("first", returns(nil)), work))
				o := r.Run()
				assert.Equal(t, settle.ActionSnooze, o.Action())
				assert.Equal(t, 24*time.Hour, o.Delay().Round(time.Hour))
				r.Advance(24 * time.Hour)
				assert.Equal(t, settle.Ack(), r.Run())
			})
		})
	}
}

// A handler that shadows ctx with that of errgroup.WithContext has a cancelled context after Wait.
func TestSleep_AcceptsTheContextOfAFinishedGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := runnerOf(t, func(ctx context.Context) error {
			ctx, cancel := context.WithCancel(ctx)
			require.NoError(t, charges(0, nil)(ctx))
			cancel()
			return sleepsADay(ctx)
		})
		o := r.Run()
		assert.Equal(t, settle.ActionSnooze, o.Action())
		assert.Equal(t, 24*time.Hour, o.Delay().Round(time.Hour))
		r.Advance(24 * time.Hour)
		assert.Equal(t, settle.Ack(), r.Run())
	})
}

func TestSleep_SurvivesOtherEndsOfItsContext(t *testing.T) {
	for name, work := range map[string]branch{
		"a cancel after it has returned": func(ctx context.Context) error {
			_ = remindUntil(ctx, sleepsADay, returnsAfter(time.Minute, nil), nil)
			return nil
		},
		"an ignored failure of another branch": func(ctx context.Context) error {
			_ = cancellingGroup(sleepsADay, charges(time.Second, errors.New("declined")))(ctx)
			return nil
		},
		"a deadline": func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, time.Millisecond)
			defer cancel()
			return sleepsADay(ctx)
		},
		"the error of a longer sleep": cancellingGroup(sleeps("week", 7*24*time.Hour), inTurn(returnsAfter(time.Millisecond, nil), sleepsADay)),
		"a longer snooze":             cancellingGroup(sleepsADay, returnsAfter(time.Millisecond, job.Snooze(48*time.Hour))),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := runnerOf(t, work).Run()
				assert.Equal(t, settle.ActionSnooze, o.Action())
				assert.Equal(t, 24*time.Hour, o.Delay().Round(time.Hour))
			})
		})
	}
}

func TestSleep_SurvivesAShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		router := job.NewRouter()
		order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
			return cancellingGroup(sleepsADay, returns(nil))(ctx)
		})
		shutsDown := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			ctx, cancel := context.WithCancel(ctx)
			time.AfterFunc(time.Millisecond, cancel)
			return router.Handler()(ctx, d)
		}
		o := jobtest.NewRunner(t, shutsDown, order, "").Run()
		assert.Equal(t, settle.ActionSnooze, o.Action())
		assert.Equal(t, 24*time.Hour, o.Delay().Round(time.Hour))
	})
}
