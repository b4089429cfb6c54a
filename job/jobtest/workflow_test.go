package jobtest_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

var (
	square   = job.Define[int]("square", job.MaxAttempts(3)).Returns[int]()
	total    = job.Define[[]int]("total").Returns[int]()
	approved = job.DefineSignal[bool]("approved")
)

// totalRunner returns a job that adds up the squares of 1, 2 and 3, and awaits an approval for three days.
func totalRunner(t *testing.T, child func(context.Context, int, *settle.Delivery) error) *jobtest.Runner {
	router := job.NewRouter()
	router.Use(square, approved)
	square.Work(router, func(ctx context.Context, n int, d *settle.Delivery) (int, error) { return n * n, child(ctx, n, d) })
	total.Work(router, func(ctx context.Context, numbers []int, _ *settle.Delivery) (sum int, err error) {
		children, err := square.Map(ctx, "squares", numbers)
		if err != nil {
			return 0, err
		}
		if ok, _, err := approved.Await(ctx, 72*time.Hour); !ok {
			return -1, err
		}
		for i, child := range children {
			assert.Equal(t, numbers[i], child.Args)
			sum += child.Result
		}
		return sum, nil
	})
	return jobtest.NewRunner(t, router.Handler(), total, []int{1, 2, 3}, job.Key("acme"), job.Header("plan", "pro"))
}

func TestRunAll_RunsChildrenAndStopsAtASignal(t *testing.T) {
	r := totalRunner(t, func(_ context.Context, _ int, d *settle.Delivery) error {
		assert.Equal(t, "acme pro", d.Key+" "+d.Headers.Get("plan"))
		switch {
		case d.Snoozes == 0:
			return job.Snooze(time.Hour)
		case d.Attempt < 3:
			return errors.New("busy")
		}
		return nil
	})
	assert.InDelta(t, 72*time.Hour, r.RunAll().Delay(), float64(time.Hour))
	require.Len(t, r.Children(), 3)
	assert.Equal(t, 9, jobtest.Result[int](r.Children()[2]))
	r.Send(approved, true)
	r.Send(approved, true)
	assert.Equal(t, settle.Ack(), r.RunAll())
	assert.Equal(t, 14, jobtest.Result[int](r))
}

func TestAdvance_ReachesChildrenAndTimeouts(t *testing.T) {
	r := totalRunner(t, func(ctx context.Context, _ int, _ *settle.Delivery) error { return job.Sleep(ctx, "day", 24*time.Hour) })
	for _, steps := range [][]string{{"squares"}, {"squares", "approved"}, {"squares", "approved"}} {
		assert.Equal(t, settle.ActionSnooze, r.RunAll().Action())
		assert.Equal(t, steps, r.Steps())
		r.Advance(48 * time.Hour)
	}
	assert.Equal(t, settle.Ack(), r.RunAll())
	assert.Equal(t, -1, jobtest.Result[int](r))
}

func TestResume_RunsOnlyTheFailedChildren(t *testing.T) {
	runs := map[int]int{}
	r := totalRunner(t, func(_ context.Context, n int, _ *settle.Delivery) error {
		if runs[n]++; n == 2 && runs[n] <= 6 {
			return errors.New("unavailable")
		}
		return nil
	})
	r.Send(approved, true)
	for _, want := range []int{3, 6} {
		failure, ok := errors.AsType[*job.ChildError](r.RunAll().Cause())
		require.True(t, ok)
		assert.ErrorContains(t, failure, "1 of 3 child jobs failed")
		assert.ErrorContains(t, failure, "job 1.0.1 ended as dead")
		assert.Equal(t, want, runs[2])
		r.Resume()
	}
	assert.Equal(t, settle.Ack(), r.RunAll())
	assert.Equal(t, map[int]int{1: 1, 2: 7, 3: 1}, runs)
}
