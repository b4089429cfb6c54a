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

func sleeps(name string, d time.Duration) branch {
	return func(ctx context.Context) error { return job.Sleep(ctx, name, d) }
}

func inStep(name string, b branch) branch {
	return func(ctx context.Context) error {
		return errOf(job.Step(ctx, name, func(ctx context.Context) (int, error) { return 0, b(ctx) }))
	}
}

func inLoop(name string, b branch) branch {
	return func(ctx context.Context) error {
		return errOf(job.Loop(ctx, name, 0, func(ctx context.Context, _ int) (int, bool, error) { return 0, false, b(ctx) }))
	}
}

func TestSleep_DelaysTheRetryOfItsOwnBranch(t *testing.T) {
	const day = 24 * time.Hour
	fails := charges(0, errDeclined)
	backsOff := inTurn(fails, sleepsADay)
	otherFails := inStep("other", returns(errors.New("out of stock")))
	for name, c := range map[string]struct {
		work  branch
		delay time.Duration
	}{
		"both errors":           {backsOff, day},
		"only the step's error": {inTurn(fails, replaced(sleepsADay, nil)), day},
		"on another goroutine":  {joined(backsOff, returns(nil)), day},
		"in a cancelling group": {cancellingGroup(backsOff, inTurn(returnsAfter(time.Second, nil), sleeps("week", 7*day))), day},
		"inside a step":         {inStep("outer", backsOff), day},
		"inside a loop":         {inLoop("outer", backsOff), day},
		"after a loop":          {inTurn(inLoop("outer", fails), sleepsADay), day},
		"after a step's group":  {inTurn(inStep("outer", group(fails, returns(nil))), sleepsADay), day},
		"an earlier sleep":      {joined(backsOff, sleeps("hour", time.Hour)), time.Hour},

		"another branch":               {joined(fails, sleepsADay), 0},
		"another branch in a step":     {inStep("outer", joined(fails, sleepsADay)), 0},
		"its own and another branch":   {joined(backsOff, otherFails), 0},
		"another branch that is later": {group(backsOff, inTurn(returnsAfter(time.Millisecond, nil), inStep("slow", returnsAfter(time.Minute, errOutage)))), 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				o := runnerOf(t, c.work).Run()
				assert.Equal(t, settle.ActionRetry, o.Action())
				assert.ErrorIs(t, o.Cause(), errDeclined)
				assert.Equal(t, c.delay, o.Delay().Round(time.Hour))
			})
		})
	}
}

func returnsAfter(d time.Duration, err error) branch {
	return func(context.Context) error {
		<-time.After(d)
		return err
	}
}

func TestSleep_NeverShortensARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run := func(typ *job.Type[string], convert func(error) settle.Outcome) settle.Outcome {
			router := job.NewRouter()
			typ.Handle(router, func(ctx context.Context, _ string, _ *settle.Delivery) settle.Outcome {
				return convert(inTurn(charges(0, errDeclined), sleeps("hour", time.Hour))(ctx))
			})
			return jobtest.Run(t, router, typ, "")
		}
		const long = 5 * time.Hour
		patient := job.Define[string]("patient", job.Backoff(settle.Backoff{Min: long, Base: long, Max: long}))
		retryLater := func(err error) settle.Outcome { return settle.RetryAfter(long, err) }
		assert.Equal(t, time.Hour, run(order, settle.Retry).Delay().Round(time.Hour))
		assert.Equal(t, long, run(order, retryLater).Delay())
		assert.Equal(t, long, run(patient, settle.Retry).Delay())
		assert.Equal(t, settle.ActionDeadLetter, run(order, settle.DeadLetter).Action())
	})
}

func TestSleep_OutlastsARateLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limitEnds := time.Now().Add(45 * time.Second)
		r := runnerOf(t, func(ctx context.Context) error {
			err := errOf(job.Step(ctx, "call", func(context.Context) (int, error) {
				if time.Now().Before(limitEnds) {
					return 0, errors.New("429 Too Many Requests")
				}
				return 0, nil
			}))
			if err != nil {
				return errors.Join(err, job.Sleep(ctx, "rate limit", 45*time.Second))
			}
			return nil
		})
		o := r.Run()
		require.Equal(t, settle.ActionRetry, o.Action())
		<-time.After(o.Delay())
		assert.Equal(t, settle.Ack(), r.Run())
	})
}
