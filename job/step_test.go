package job_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq"
)

var order = job.Define[string]("order.fulfil")

// runnerOf returns a runner for one job whose handler calls work.
func runnerOf(t testing.TB, work func(ctx context.Context) error) *jobtest.Runner {
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error { return work(ctx) })
	return jobtest.NewRunner(t, router.Handler(), order, "")
}

func constant[R any](result R) func(context.Context) (R, error) {
	return func(context.Context) (R, error) { return result, nil }
}

func errOf[R any](_ R, err error) error { return err }

func TestStep_ResumesAfterInterruption(t *testing.T) {
	keys := map[string][]string{}
	work := func(ctx context.Context) error {
		total := 0
		for _, name := range []string{"reserve", "charge", "ship"} {
			n, err := job.Step(ctx, name, func(ctx context.Context) (int, error) {
				keys[name] = append(keys[name], job.IdempotencyKey(ctx))
				return len(name), nil
			})
			total += n
			if err != nil {
				return err
			}
		}
		return job.SetResult(ctx, total)
	}
	r := runnerOf(t, work)
	r.InterruptDuring("reserve")
	assert.Empty(t, r.Steps())
	r.InterruptAfter("charge")
	assert.Equal(t, []string{"reserve", "charge"}, r.Steps())
	assert.Empty(t, keys["ship"])
	require.Equal(t, settle.Ack(), r.Run())
	assert.Equal(t, 17, jobtest.Result[int](r))

	require.Equal(t, []int{2, 1, 1}, []int{len(keys["reserve"]), len(keys["charge"]), len(keys["ship"])})
	assert.Equal(t, keys["reserve"][0], keys["reserve"][1])
	assert.NotEqual(t, keys["reserve"][0], keys["charge"][0])
	assert.Regexp(t, `^[0-9a-f]{32}$`, keys["ship"][0])
	runnerOf(t, work).Run()
	assert.NotEqual(t, keys["charge"][0], keys["charge"][1], "another job has other keys")
	assert.Panics(t, func() { job.IdempotencyKey(t.Context()) })
}

func TestStep_RejectsMisuse(t *testing.T) {
	for name, c := range map[string]struct {
		work func(context.Context) error
		is   error
		text string
	}{
		"repeated name": {func(ctx context.Context) error {
			return errors.Join(errOf(job.Step(ctx, "a", constant(1))), errOf(job.Step(ctx, "a", constant(1))))
		}, job.ErrDuplicateStep, `step "a"`},
		"repeated stored name": {func(ctx context.Context) error {
			return errors.Join(errOf(job.Step(ctx, "old", constant(1))), errOf(job.Step(ctx, "old", constant(1))))
		}, job.ErrDuplicateStep, "its own name"},
		"changed type": {func(ctx context.Context) error { return errOf(job.Step(ctx, "old", constant("text"))) }, job.ErrStepChanged, "into string"},
		"changed kind": {func(ctx context.Context) error { return job.Sleep(ctx, "old", 0) }, job.ErrStepChanged, "it is a step, not a sleep"},
		"too large": {func(ctx context.Context) error {
			return errOf(job.Step(ctx, "b", constant(strings.Repeat("x", 1<<20))))
		}, job.ErrTooLarge, `step "b"`},
		"unencodable":  {func(ctx context.Context) error { return errOf(job.Step(ctx, "a", constant(func() {}))) }, nil, "cannot encode func()"},
		"empty name":   {func(ctx context.Context) error { return errOf(job.Step(ctx, "", constant(1))) }, nil, "name is invalid"},
		"invalid name": {func(ctx context.Context) error { return errOf(job.Step(ctx, "\xff", constant(1))) }, nil, "name is invalid"},
	} {
		t.Run(name, func(t *testing.T) {
			work := func(ctx context.Context) error { return errOf(job.Step(ctx, "old", constant(1))) }
			r := runnerOf(t, func(ctx context.Context) error { return work(ctx) })
			r.InterruptAfter("old")
			work = c.work
			o := r.Run()
			assert.Equal(t, settle.ActionDeadLetter, o.Action())
			assert.ErrorContains(t, o.Cause(), c.text)
			if c.is != nil {
				assert.ErrorIs(t, o.Cause(), c.is)
			}
			assert.Contains(t, r.Steps(), "old")
		})
	}
}

func TestStep_CanBeRetriedNestedAndConcurrent(t *testing.T) {
	failure := errors.New("declined")
	r := runnerOf(t, func(ctx context.Context) error {
		assert.ErrorIs(t, errOf(job.Step(ctx, "outer", func(context.Context) (int, error) { return 0, failure })), failure)
		return errOf(job.Step(ctx, "outer", func(ctx context.Context) (int, error) {
			var wg sync.WaitGroup
			for i := range 20 {
				wg.Go(func() { assert.NoError(t, errOf(job.Step(ctx, fmt.Sprint("inner ", i), constant(i)))) })
			}
			wg.Wait()
			return 0, nil
		}))
	})
	assert.Equal(t, settle.Ack(), r.Run())
	assert.Len(t, r.Steps(), 21)
}

func TestStep_ReturnsTheStoredFormOnTheFirstRun(t *testing.T) {
	runnerOf(t, func(ctx context.Context) error {
		got, err := job.Step(ctx, "count", constant[any](1))
		assert.Equal(t, 1.0, got)
		return err
	}).Run()
}

func TestRun_GivesTheJobARecord(t *testing.T) {
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
		return errors.Join(errOf(job.Step(ctx, "a", constant(1))), job.SetProgress(ctx, 1, 1, ""), job.SetResult(ctx, 1))
	})
	assert.Equal(t, settle.Ack(), jobtest.Run(t, router, order, ""))
}

func TestLoop_ResumesAtItsCursor(t *testing.T) {
	var seen []int
	keys := map[string]bool{}
	r := runnerOf(t, func(ctx context.Context) error {
		last, err := job.Loop(ctx, "pages", 10, func(ctx context.Context, page int) (int, bool, error) {
			seen = append(seen, page)
			keys[job.IdempotencyKey(ctx)] = true
			return page + 1, page < 13, job.SetProgress(ctx, int64(page), 13, "")
		})
		return errors.Join(err, job.SetResult(ctx, last))
	})
	r.InterruptAfter("pages")
	r.InterruptDuring("pages")
	require.Equal(t, settle.Ack(), r.Run())
	assert.Equal(t, []sqlq.Progress{{Done: 11, Total: 13}, {Done: 12, Total: 13}, {Done: 13, Total: 13}}, r.Progress())
	require.Equal(t, settle.Ack(), r.Run())
	assert.Equal(t, []int{10, 11, 11, 12, 13}, seen)
	assert.Len(t, keys, 4)
	assert.Equal(t, 14, jobtest.Result[int](r))
}

func TestSleep_SnoozesWhateverTheHandlerReturns(t *testing.T) {
	for name, convert := range map[string]func(error) settle.Outcome{
		"converted": func(err error) settle.Outcome { return settle.Backoff{}.Outcome(1, fmt.Errorf("cooling: %w", err)) },
		"retried":   settle.Retry,
		"flattened": func(err error) settle.Outcome { return settle.DeadLetter(errors.New(err.Error())) },
		"dropped":   func(error) settle.Outcome { return settle.Ack() },
	} {
		t.Run(name, func(t *testing.T) {
			router := job.NewRouter()
			shipped := 0
			pause := 24 * time.Hour
			order.Handle(router, func(ctx context.Context, _ string, d *settle.Delivery) settle.Outcome {
				assert.Equal(t, 1, d.Attempt)
				asleep := job.Sleep(ctx, "cooling-off", pause)
				_, err := job.Step(ctx, "ship", func(context.Context) (int, error) { shipped++; return 0, nil })
				assert.Equal(t, asleep == nil, err == nil)
				if asleep != nil {
					return convert(asleep)
				}
				return settle.Ack()
			})
			r := jobtest.NewRunner(t, router.Handler(), order, "")
			for _, left := range []time.Duration{24 * time.Hour, 12 * time.Hour} {
				o := r.Run()
				require.Equal(t, settle.ActionSnooze, o.Action())
				assert.InDelta(t, left, o.Delay(), float64(time.Hour))
				r.Advance(12 * time.Hour)
				pause *= 2 // the first call fixed the end
			}
			assert.Zero(t, shipped)
			assert.Equal(t, settle.Ack(), r.Run())
			assert.Equal(t, 1, shipped)
		})
	}
}

func TestRecord_IsAnErrorOnQueuesWithoutOne(t *testing.T) {
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
		all := []error{
			job.SetResult(ctx, 1), job.SetProgress(ctx, 1, 2, ""), job.Sleep(ctx, "a", time.Hour),
			errOf(job.Step(ctx, "b", func(context.Context) (int, error) { panic("the step ran") })),
		}
		for i, err := range all {
			assert.Equal(t, i < 2, settle.IsPermanent(err), "only a result and progress follow work that a retry would repeat")
			assert.ErrorIs(t, err, job.ErrNoRecord)
			assert.ErrorIs(t, err, errors.ErrUnsupported)
		}
		return errors.Join(all[2:]...)
	})
	o := router.Handler()(t.Context(), &settle.Delivery{Type: order.Name(), Body: []byte(`""`), Attempt: 1})
	assert.Equal(t, settle.ActionRetry, o.Action(), "the job is kept")
}

func TestSetResult_KeepsThePreviousResultAfterAnError(t *testing.T) {
	r := runnerOf(t, func(ctx context.Context) error {
		require.NoError(t, job.SetResult(ctx, "first"))
		large := job.SetResult(ctx, strings.Repeat("é", 200<<10))
		unencodable := job.SetResult(ctx, make(chan int))
		assert.ErrorIs(t, large, job.ErrTooLarge)
		assert.ErrorContains(t, unencodable, "chan int")
		assert.True(t, settle.IsPermanent(large) && settle.IsPermanent(unencodable))
		assert.ErrorContains(t, job.SetProgress(ctx, -1, 0, ""), "negative")
		return nil
	})
	r.Run()
	assert.Equal(t, "first", jobtest.Result[string](r))
}
