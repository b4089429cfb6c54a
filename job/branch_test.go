package job_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq"
)

type branch = func(context.Context) error

var errDeclined = errors.New("declined")

func sleeps(name string, d time.Duration) branch {
	return func(ctx context.Context) error { return job.Sleep(ctx, name, d) }
}

var sleepsADay = sleeps("day", 24*time.Hour)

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

// charges returns a step that ends with err after d.
func charges(d time.Duration, err error) branch {
	return inStep("charge", func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return err
		case <-ctx.Done():
			return errors.New("request aborted")
		}
	})
}

func returns(err error) branch { return func(context.Context) error { return err } }

func after(d time.Duration, b branch) branch {
	return func(ctx context.Context) error {
		<-time.After(d)
		return b(ctx)
	}
}

func mapError(b branch, convert func(error) error) branch {
	return func(ctx context.Context) error { return convert(b(ctx)) }
}

func replaced(b branch, err error) branch { return mapError(b, func(error) error { return err }) }

func inTurn(a, b branch) branch {
	return func(ctx context.Context) error { return errors.Join(a(ctx), b(ctx)) }
}

// onGoroutines runs two branches with the caller's context, as an errgroup does.
func onGoroutines(a, b branch) branch {
	return func(ctx context.Context) error {
		errs := make(chan error)
		go func() { errs <- a(ctx) }()
		go func() { errs <- b(ctx) }()
		return errors.Join(<-errs, <-errs)
	}
}

func inParallel(all ...branch) branch {
	return func(ctx context.Context) error { return job.Parallel(ctx, all...) }
}

func TestWait_StopsItsBranchWhateverItReturns(t *testing.T) {
	optional := replaced(charges(time.Second, errDeclined), nil)
	renamed := replaced(sleepsADay, settle.Permanent(errors.New("not yet")))
	cancelled := func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		cancel()
		return sleepsADay(ctx)
	}
	const postponed = "step postponed"
	for name, c := range map[string]struct {
		work    branch
		warning string
	}{
		"wrapped":              {mapError(sleepsADay, settle.Permanent), ""},
		"replaced":             {renamed, ""},
		"replaced by a snooze": {replaced(sleepsADay, job.Snooze(0)), ""},
		"replaced in a step":   {inStep("outer", renamed), ""},
		"dropped in a loop":    {inLoop("outer", replaced(sleepsADay, nil)), ""},
		"dropped in Parallel":  {inParallel(replaced(sleepsADay, nil)), ""},
		"replaced in Parallel": {inParallel(renamed, charges(time.Second, nil)), ""},
		"cancelled context":    {replaced(cancelled, nil), ""},
		"after a retried step": {inTurn(inTurn(optional, charges(0, nil)), sleepsADay), ""},
		"before a step":        {inTurn(sleepsADay, charges(0, errDeclined)), postponed},
		"before a goroutine":   {onGoroutines(sleepsADay, after(time.Second, charges(0, errDeclined))), postponed},
	} {
		t.Run(name, func(t *testing.T) {
			logged := captureLog(t)
			synctest.Test(t, func(t *testing.T) {
				r := runnerOf(t, c.work)
				o := r.Run()
				assert.Equal(t, settle.ActionSnooze, o.Action())
				assert.Equal(t, 24*time.Hour, o.Delay().Round(time.Hour))
				assert.NotContains(t, r.Steps(), "outer")
			})
			if c.warning == "" {
				assert.Empty(t, logged.String())
			}
			assert.Contains(t, logged.String(), c.warning)
		})
	}
}

func TestWait_RejectsAnOverlap(t *testing.T) {
	slow := charges(time.Minute, nil)
	outerContext := func(around func(string, branch) branch, inner branch) branch {
		return func(outer context.Context) error {
			return around("outer", func(context.Context) error { return inner(outer) })(outer)
		}
	}
	for name, c := range map[string]struct {
		work   branch
		stored string
	}{
		"a sleep during a step":          {onGoroutines(slow, after(time.Second, sleepsADay)), "charge"},
		"a loop during a step":           {onGoroutines(slow, after(time.Second, inLoop("loop", returns(nil)))), "charge"},
		"Parallel during a step":         {onGoroutines(slow, after(time.Second, inParallel())), "charge"},
		"a step during a loop":           {onGoroutines(inLoop("loop", after(time.Minute, returns(nil))), after(time.Second, slow)), "loop"},
		"the outer context in a loop":    {outerContext(inLoop, slow), ""},
		"the outer context in a step":    {outerContext(inStep, sleepsADay), ""},
		"the outer context in Parallel":  {outerContext(func(_ string, b branch) branch { return inParallel(b) }, slow), ""},
		"goroutines in a step's context": {inStep("outer", onGoroutines(slow, after(time.Second, sleepsADay))), "charge"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := runnerOf(t, replaced(c.work, nil))
				o := r.Run()
				assert.Equal(t, settle.ActionDeadLetter, o.Action())
				assert.ErrorIs(t, o.Cause(), job.ErrOverlap)
				assert.ErrorContains(t, o.Cause(), "job.Parallel")
				if c.stored != "" {
					assert.Contains(t, r.Steps(), c.stored, "a running step is still stored")
				}
			})
		})
	}
}

func TestParallel_ReportsFailuresBeforeWaits(t *testing.T) {
	for want, failure := range map[settle.Action]error{settle.ActionRetry: errDeclined, settle.ActionDeadLetter: settle.Permanent(errDeclined)} {
		both := inParallel(sleepsADay, charges(time.Minute, failure), inStep("slow", after(time.Hour, returns(nil))))
		for name, work := range map[string]branch{
			"returned":       both,
			"wrapped":        mapError(both, func(err error) error { return fmt.Errorf("paying: %w", err) }),
			"joined":         inTurn(both, sleeps("later", time.Hour)),
			"in a step":      inStep("outer", both),
			"in a loop":      inLoop("outer", both),
			"in another one": inParallel(both, sleeps("other", time.Hour)),
		} {
			t.Run(fmt.Sprint(name, " ", want), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := runnerOf(t, work)
					o := r.Run()
					assert.Equal(t, want, o.Action())
					assert.ErrorIs(t, o.Cause(), errDeclined)
					assert.Contains(t, r.Steps(), "slow", "every function runs to its end")
				})
			})
		}
	}
}

func TestParallel_TurnsAPanicIntoAFailure(t *testing.T) {
	o := runnerOf(t, inParallel(sleepsADay, inStep("charge", func(context.Context) error { panic("no card") }))).Run()
	assert.Equal(t, settle.ActionRetry, o.Action())
	assert.ErrorContains(t, o.Cause(), "no card")
}

func TestParallel_WaitsUntilItsEarliestFunction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for want, other := range map[time.Duration]branch{
			time.Hour:      sleeps("hour", time.Hour),
			2 * time.Hour:  charges(0, job.Snooze(2*time.Hour)),
			24 * time.Hour: returns(job.Snooze(48 * time.Hour)),
		} {
			assert.Equal(t, settle.Snooze(want), runnerOf(t, inParallel(sleepsADay, other)).Run())
		}
	})
}

func TestParallel_DeadLettersASnoozePastTheExpiry(t *testing.T) {
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, _ string, d *settle.Delivery) error {
		d.Expires = time.Now().Add(time.Hour)
		return job.Parallel(ctx, returns(job.Snooze(2*time.Hour)))
	})
	o := jobtest.Run(t, router, order, "")
	assert.Equal(t, settle.ActionDeadLetter, o.Action())
	assert.ErrorIs(t, o.Cause(), settle.ErrExpired)
}

func TestParallel_LetsAFailureReachTheRecord(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			return job.Parallel(ctx, charges(0, errDeclined), sleepsADay)
		})
		s.start(t, false)
		var end *job.EndedError
		require.ErrorAs(t, errOf(wait[struct{}](t, s, id)), &end)
		assert.Equal(t, sqlq.FinalDead, end.State)
		assert.Contains(t, end.Cause, "declined")
	})
}

// runnerIn is like runnerOf, but passes each run's context through wrap.
func runnerIn(t *testing.T, wrap func(context.Context) context.Context, work branch, options ...job.Option) *jobtest.Runner {
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error { return work(ctx) })
	handler := func(ctx context.Context, d *settle.Delivery) settle.Outcome { return router.Handler()(wrap(ctx), d) }
	return jobtest.NewRunner(t, handler, order, "", options...)
}

func TestWait_SurvivesTheEndOfTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		abortedAfter := func(d time.Duration) func(context.Context) context.Context {
			return func(ctx context.Context) context.Context {
				ctx, cancel := context.WithCancelCause(ctx)
				time.AfterFunc(d, func() { cancel(settle.ErrDraining) })
				synctest.Wait()
				return ctx
			}
		}
		assert.Equal(t, settle.Snooze(24*time.Hour), runnerIn(t, abortedAfter(0), replaced(sleepsADay, nil)).Run())
		o := runnerIn(t, abortedAfter(time.Second), replaced(inTurn(charges(time.Hour, nil), sleepsADay), nil)).Run()
		assert.ErrorContains(t, o.Cause(), "request aborted", "the aborted step does not wait for the sleep")
		<-time.After(time.Minute) // for the timers of the stores
	})
}

func TestStep_IsLeftToTheNextWorkerDuringADrain(t *testing.T) {
	for name, c := range map[string]struct {
		work    func(drain branch) branch
		options []job.Option
		stored  string
	}{
		"between steps": {func(drain branch) branch { return inTurn(inStep("a", drain), inStep("b", returns(nil))) }, nil, "a"},
		"inside a step": {func(drain branch) branch {
			return inTurn(inStep("a", inTurn(drain, inStep("inner", returns(nil)))), inStep("b", returns(nil)))
		}, nil, "inner a"},
		"before the first step": {func(drain branch) branch { return inTurn(drain, inStep("a", returns(nil))) }, nil, ""},
		"between iterations": {func(drain branch) branch {
			return func(ctx context.Context) error {
				return errOf(job.Loop(ctx, "a", 0, func(ctx context.Context, i int) (int, bool, error) { return i + 1, i < 1, drain(ctx) }))
			}
		}, nil, "a"},
		"one attempt": {func(drain branch) branch {
			return inTurn(drain, inTurn(inStep("a", returns(nil)), inStep("b", returns(nil))))
		}, []job.Option{job.AttemptLimit(1)}, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			var draining atomic.Bool
			begins := true
			drain := func(context.Context) error {
				draining.Store(begins)
				return nil
			}
			r := runnerIn(t, func(ctx context.Context) context.Context { return hook.WithDraining(ctx, &draining) }, c.work(drain), c.options...)
			assert.Equal(t, settle.Snooze(0), r.Run())
			assert.Equal(t, c.stored, strings.Join(r.Steps(), " "))
			begins = false
			draining.Store(false)
			assert.Equal(t, settle.Ack(), r.Run())
		})
	}
}

func TestAttemptLimitOfOne_EndsWithAReturnedFailureBeforeAWait(t *testing.T) {
	same := func(ctx context.Context) context.Context { return ctx }
	o := runnerIn(t, same, inTurn(charges(0, errDeclined), sleepsADay), job.AttemptLimit(1)).RunAll()
	assert.Equal(t, settle.ActionDeadLetter, o.Action())
	assert.ErrorIs(t, o.Cause(), errDeclined)
}
