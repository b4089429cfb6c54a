package job_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/settlemem"
)

var (
	double   = job.Define[int]("double").Returns[int]()
	reviewed = job.DefineSignal[string]("reviewed")
)

func workflowRunner(t *testing.T, work branch, options ...job.Option) *jobtest.Runner {
	router := job.NewRouter()
	router.Use(double, reviewed)
	double.Work(router, func(_ context.Context, n int, _ *settle.Delivery) (int, error) { return 2 * n, nil })
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error { return work(ctx) })
	return jobtest.NewRunner(t, router.Handler(), order, "", options...)
}

func awaits(signal *job.Signal[string]) branch {
	return func(ctx context.Context) error {
		_, _, err := signal.Await(ctx, time.Hour)
		return err
	}
}

func TestWaits_RejectMisuse(t *testing.T) {
	maps := func(n int, options ...job.Option) branch {
		return func(ctx context.Context) error { return errOf(double.Map(ctx, "all", make([]int, n), options...)) }
	}
	for text, work := range map[string]branch{
		"Router.Use":         awaits(job.DefineSignal[string]("other")),
		`serve "order.fulfi`: func(ctx context.Context) error { return order.Call(ctx, "child", "") },
		"limit of 10000":     maps(10_001),
		"a unique key":       maps(1, job.Unique("k")),
		"with an ID":         maps(1, job.ID("k")),
		"round is invalid":   awaits(reviewed.For(strings.Repeat("x", 101))),
		"Signal.For":         inTurn(awaits(reviewed), awaits(reviewed)),
		"another round":      inTurn(inLoop("loop", awaits(reviewed)), inTurn(sleeps("restart", time.Minute), awaits(reviewed))),
		"already used":       inTurn(inStep("reviewed", returns(nil)), awaits(reviewed)),
	} {
		t.Run(text, func(t *testing.T) {
			r := workflowRunner(t, work)
			r.Send(reviewed, "yes")
			r.RunAll()
			r.Advance(time.Hour)
			o := r.RunAll()
			assert.Equal(t, settle.ActionDeadLetter, o.Action())
			assert.ErrorContains(t, o.Cause(), text)
			assert.Empty(t, r.Children())
		})
	}
}

func TestAwait_KeepsRoundsApart(t *testing.T) {
	r := workflowRunner(t, func(ctx context.Context) error {
		all, err := job.Loop(ctx, "reviews", []string{}, func(ctx context.Context, all []string) ([]string, bool, error) {
			review, _, err := reviewed.For(fmt.Sprint(len(all))).Await(ctx, time.Hour)
			return append(all, review), len(all) < 2, err
		})
		return errors.Join(err, job.SetResult(ctx, all))
	})
	r.Send(reviewed.For("2"), "early")
	r.RunAll()
	r.Send(reviewed.For("0"), "first")
	r.RunAll()
	r.Send(reviewed.For("0"), "first")
	require.Equal(t, settle.ActionSnooze, r.RunAll().Action())
	r.Advance(time.Hour)
	require.Equal(t, settle.Ack(), r.RunAll())
	assert.Equal(t, []string{"first", "", "early"}, jobtest.Result[[]string](r))
}

func TestMap_ReturnsTheArgumentsOfTheFirstCall(t *testing.T) {
	args := []int{1, 2}
	r := workflowRunner(t, func(ctx context.Context) error {
		none, err := double.Map(ctx, "none", nil)
		require.NoError(t, err)
		assert.Empty(t, none)
		children, err := double.Map(ctx, "all", args)
		args = []int{7, 8, 9}
		if err == nil {
			assert.Equal(t, []job.Child[int, int]{{ID: "1.0.0", Args: 1, Result: 2}, {ID: "1.0.1", Args: 2, Result: 4}}, children)
		}
		return err
	})
	assert.Equal(t, settle.Ack(), r.RunAll())
}

func TestWorkflows_SayWhatABrokerLacks(t *testing.T) {
	err := reviewed.Send(t.Context(), new(settlemem.Queue), "1", "yes")
	assert.ErrorIs(t, err, errors.ErrUnsupported)
	assert.ErrorContains(t, err, "app's table")

	router := job.NewRouter()
	double.Work(router, func(context.Context, int, *settle.Delivery) (int, error) { panic("the handler ran") })
	assert.ErrorIs(t, router.Handler()(t.Context(), jobtest.Delivery(t, double, 1)).Cause(), job.ErrNoRecord)
}
