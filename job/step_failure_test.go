package job_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

// ledger records the starts of a handler's steps.
type ledger struct {
	mu     sync.Mutex
	starts []string
}

// effect returns a function that fails with each of errs in turn, and then succeeds.
func (l *ledger) effect(name string, errs ...error) func(context.Context) (int, error) {
	return func(context.Context) (_ int, err error) {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.starts = append(l.starts, name)
		if len(errs) > 0 {
			err, errs = errs[0], errs[1:]
		}
		return 1, err
	}
}

func (l *ledger) step(name string, errs ...error) branch {
	fn := l.effect(name, errs...)
	return func(ctx context.Context) error { return errOf(job.Step(ctx, name, fn)) }
}

func (l *ledger) String() string { return strings.Join(l.starts, " ") }

// orElse runs the second branch if the first has returned an error.
func orElse(a, b branch) branch {
	return func(ctx context.Context) error {
		if a(ctx) == nil {
			return nil
		}
		return b(ctx)
	}
}

// tries runs a branch in Try, and compensates for its final failure.
func tries(b, compensate branch, settings ...job.Setting) branch {
	return func(ctx context.Context) error {
		_, failure, err := job.Try(ctx, "try", func(ctx context.Context) (int, error) { return 0, b(ctx) }, settings...)
		if failure != nil {
			return compensate(ctx)
		}
		return err
	}
}

func TestStep_StopsItsBranchAfterAFailure(t *testing.T) {
	type steps struct{ ship, refund branch }
	for name, work := range map[string]func(steps) branch{
		"a step":             func(s steps) branch { return orElse(s.ship, s.refund) },
		"a dropped refusal":  func(s steps) branch { return replaced(orElse(s.ship, s.refund), nil) },
		"a wait":             func(s steps) branch { return replaced(orElse(s.ship, inTurn(sleepsADay, s.refund)), nil) },
		"a loop":             func(s steps) branch { return orElse(s.ship, inLoop("loop", s.refund)) },
		"Parallel":           func(s steps) branch { return orElse(s.ship, inParallel(replaced(s.refund, nil))) },
		"after Parallel":     func(s steps) branch { return orElse(inParallel(s.ship), s.refund) },
		"inside a step":      func(s steps) branch { return inStep("outer", replaced(orElse(s.ship, s.refund), nil)) },
		"inside a loop":      func(s steps) branch { return inLoop("outer", replaced(orElse(s.ship, s.refund), nil)) },
		"after a failed Try": func(s steps) branch { return orElse(tries(s.ship, s.refund), s.refund) },
		"hidden in Parallel": func(s steps) branch { return inTurn(inParallel(replaced(s.ship, nil)), inStep("end", returns(nil))) },
		"a child": func(s steps) branch {
			return orElse(s.ship, func(ctx context.Context) error { return errOf(double.Call(ctx, "refund", 1)) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			var l ledger
			r := workflowRunner(t, work(steps{l.step("ship", errDeclined), l.step("refund")}))
			o := r.Run()
			assert.Equal(t, settle.ActionRetry, o.Action())
			assert.ErrorIs(t, o.Cause(), errDeclined)
			assert.Equal(t, settle.Ack(), r.RunAll())
			assert.Equal(t, "ship ship", l.String())
			assert.Empty(t, r.Children())
		})
	}
}

func TestStep_NamesTryWhenItRefusesACall(t *testing.T) {
	o := runnerOf(t, orElse(charges(0, errDeclined), sleepsADay)).Run()
	assert.ErrorContains(t, o.Cause(), "job.Try")
}

func TestStep_FailureOutranksAWait(t *testing.T) {
	for name, work := range map[string]branch{
		"dropped":            replaced(inParallel(sleepsADay, charges(0, errDeclined)), nil),
		"dropped inside":     inParallel(sleepsADay, replaced(charges(0, errDeclined), nil)),
		"dropped after step": replaced(inStep("outer", inParallel(sleepsADay, charges(0, errDeclined))), nil),
	} {
		o := runnerOf(t, work).Run()
		assert.Equal(t, settle.ActionRetry, o.Action(), name)
		assert.ErrorIs(t, o.Cause(), errDeclined, name)
	}
}

func TestStep_LeavesTheHandlerItsOwnEnding(t *testing.T) {
	fails := charges(0, errDeclined)
	own := errors.New("own")
	assert.Equal(t, settle.Ack(), runnerOf(t, replaced(fails, nil)).Run())
	assert.Equal(t, settle.Ack(), runnerOf(t, inTurn(inStep("optional", replaced(fails, nil)), inStep("next", returns(nil)))).Run())
	assert.Equal(t, settle.Snooze(time.Minute), runnerOf(t, replaced(orElse(fails, sleepsADay), job.Snooze(time.Minute))).Run())
	assert.Equal(t, own, runnerOf(t, replaced(orElse(fails, sleepsADay), own)).Run().Cause())
}

func TestStep_ContinuesOnceAllFailedStepsHaveSucceeded(t *testing.T) {
	var l ledger
	a, b, c := l.step("a", errDeclined), l.step("b", errDeclined), l.step("c")
	r := runnerOf(t, func(ctx context.Context) error {
		require.Error(t, job.Parallel(ctx, a, b))
		require.NoError(t, a(ctx))
		require.ErrorIs(t, c(ctx), errDeclined)
		require.NoError(t, job.Parallel(ctx, b))
		return c(ctx)
	})
	assert.Equal(t, settle.Ack(), r.Run())
	assert.Equal(t, []string{"a", "b", "c"}, l.starts[2:])
}

func TestAttemptLimitOfOne_PaysOnceBeforeAManualCheck(t *testing.T) {
	for name, work := range map[string]func(pay branch) branch{
		"Step": func(pay branch) branch { return orElse(pay, awaits(reviewed)) },
		"Try":  func(pay branch) branch { return tries(pay, awaits(reviewed)) },
	} {
		var l ledger
		r := workflowRunner(t, work(l.step("pay", context.DeadlineExceeded)), job.AttemptLimit(1))
		r.RunAll()
		r.Send(reviewed, "it has arrived")
		assert.Equal(t, name == "Try", r.RunAll() == settle.Ack(), name)
		assert.Equal(t, "pay", l.String(), name)
	}
}

func TestTry_StoresAFinalFailure(t *testing.T) {
	repeated := func(n int) (errs []error) {
		for range n {
			errs = append(errs, errDeclined)
		}
		return errs
	}
	for name, c := range map[string]struct {
		errs     []error
		settings []job.Setting
	}{
		"permanent":               {[]error{errDeclined, settle.Permanent(errDeclined)}, nil},
		"the step's last attempt": {repeated(3), []job.Setting{job.MaxAttempts(3)}},
		"the job's last attempt":  {repeated(25), []job.Setting{job.MaxAttempts(100)}},
	} {
		t.Run(name, func(t *testing.T) {
			var l ledger
			ship, refund := l.effect("ship", c.errs...), l.step("refund", settle.Permanent(errors.New("bank closed")))
			r := runnerOf(t, tries(func(ctx context.Context) error { return errOf(ship(ctx)) }, refund, c.settings...))
			assert.ErrorContains(t, r.RunAll().Cause(), "bank closed")
			r.Resume()
			assert.Equal(t, settle.Ack(), r.RunAll())
			assert.Equal(t, strings.Repeat("ship ", len(c.errs))+"refund refund", l.String())
		})
	}
}

func TestTry_ReturnsTheSameFailureInEveryRun(t *testing.T) {
	cause := settle.Permanent(fmt.Errorf("carrier: %w", errors.Join(errDeclined, &fs.PathError{Op: "open", Path: "x", Err: fs.ErrNotExist})))
	var failures []error
	r := runnerOf(t, func(ctx context.Context) error {
		_, failure, err := job.Try(ctx, "ship", func(context.Context) (int, error) { return 0, cause })
		failures = append(failures, failure)
		return errors.Join(err, sleepsADay(ctx))
	})
	r.Run()
	r.Run()
	require.Len(t, failures, 2)
	assert.Equal(t, failures[0], failures[1])
	failure := failures[0]
	assert.EqualError(t, failure, cause.Error())
	assert.True(t, settle.IsPermanent(failure))
	assert.ErrorIs(t, failure, errDeclined)
	assert.ErrorIs(t, failure, fs.ErrNotExist)
	assert.NotErrorIs(t, failure, fs.ErrExist)
	assert.NotErrorAs(t, failure, new(*fs.PathError))
}

func TestTry_StoresNoErrorOfSettleAndNoInterruption(t *testing.T) {
	flattened := func(b branch) branch {
		return mapError(b, func(err error) error { return settle.Permanent(errors.New(err.Error())) })
	}
	cancelled := func(b branch) branch {
		return func(ctx context.Context) error {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			return tries(func(context.Context) error { cancel(); return settle.Permanent(errDeclined) }, b)(ctx)
		}
	}
	for name, work := range map[string]func(refund branch) branch{
		"an undeclared signal": func(b branch) branch { return tries(flattened(awaits(job.DefineSignal[string]("other"))), b) },
		"a repeated name":      func(b branch) branch { return tries(flattened(inTurn(charges(0, nil), charges(0, nil))), b) },
		"lost data": func(b branch) branch {
			return tries(func(ctx context.Context) error {
				return errOf(job.Step(ctx, "ship", constant(struct{ A, b int }{1, 2})))
			}, b)
		},
		"a snooze":    func(b branch) branch { return tries(returns(job.Snooze(time.Hour)), b, job.MaxAttempts(1)) },
		"a wait":      func(b branch) branch { return tries(flattened(sleepsADay), b, job.MaxAttempts(1)) },
		"its context": cancelled,
	} {
		var l ledger
		r := workflowRunner(t, work(l.step("refund")))
		for range 2 {
			o := r.Run()
			assert.NotEqual(t, settle.ActionAck, o.Action(), name)
			assert.NotErrorIs(t, o.Cause(), settle.ErrInterrupted, name)
		}
		assert.NotContains(t, r.Steps(), "try", name)
		assert.Empty(t, l.String(), name)
	}
}

// The second run fails before it reaches the call that the first has started.
func TestTry_ReturnsItsFailureAfterItsChildren(t *testing.T) {
	var l ledger
	var broken error
	ship := func(ctx context.Context) error { return errOf(double.Call(ctx, "ship", 1)) }
	r := workflowRunner(t, tries(func(ctx context.Context) error {
		if broken != nil {
			return broken
		}
		return inStep("outer", inParallel(ship, sleeps("short", time.Minute)))(ctx)
	}, l.step("refund")))
	r.Run()
	broken = settle.Permanent(errDeclined)
	for range 2 {
		o := r.Run()
		assert.Equal(t, settle.ActionSnooze, o.Action())
		assert.Greater(t, o.Delay(), time.Minute, "the failure has ended the sleep")
	}
	assert.Contains(t, r.Steps(), "try")
	assert.Empty(t, l.String())
	assert.Equal(t, settle.Ack(), r.RunAll())
	assert.Equal(t, "refund", l.String())
}

func TestStep_CountsItsOwnStarts(t *testing.T) {
	var l ledger
	ship := l.effect("ship", errDeclined, errDeclined, errDeclined)
	r := runnerOf(t, func(ctx context.Context) error {
		_, err := job.Step(ctx, "ship", ship, job.MaxAttempts(2), job.Backoff(settle.Backoff{Min: time.Hour, Base: time.Hour, Max: time.Hour}))
		if settle.IsPermanent(err) { // a further call starts nothing
			_, err = job.Step(ctx, "ship", ship, job.MaxAttempts(2))
		}
		return err
	})
	assert.Equal(t, time.Hour, r.Run().Delay())
	o := r.Run()
	assert.Equal(t, settle.ActionDeadLetter, o.Action())
	assert.ErrorIs(t, o.Cause(), errDeclined)
	assert.Equal(t, "ship ship", l.String())
	r.Resume()
	assert.Equal(t, settle.Ack(), r.RunAll())
	assert.Len(t, l.starts, 4)
}

func TestTry_DeadLettersAfterAnInterruptedLastStart(t *testing.T) {
	var l ledger
	pay := l.effect("pay")
	r := runnerOf(t, replaced(tries(func(ctx context.Context) error { return errOf(pay(ctx)) }, l.step("refund"), job.MaxAttempts(1)), nil))
	r.InterruptDuring("try")
	o := r.Run()
	assert.Equal(t, settle.ActionDeadLetter, o.Action())
	assert.ErrorIs(t, o.Cause(), settle.ErrInterrupted)
	assert.Equal(t, "pay", l.String())
}

func TestTry_FailsAtItsOwnTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l ledger
		r := runnerOf(t, tries(charges(time.Hour, nil), l.step("refund"), job.Timeout(time.Minute), job.MaxAttempts(2)))
		assert.Equal(t, settle.Ack(), r.RunAll())
		assert.Equal(t, "refund", l.String())
	})
}

func TestStep_RejectsTheSettingsOfAType(t *testing.T) {
	o := runnerOf(t, func(ctx context.Context) error { return errOf(job.Step(ctx, "a", constant(1), job.FormerNames("b"))) }).Run()
	assert.Equal(t, settle.ActionDeadLetter, o.Action())
	assert.ErrorContains(t, o.Cause(), "job.Define")
}

func TestSteps_CountAttemptsFromTheLastProgress(t *testing.T) {
	var l ledger
	var months []branch
	for i := range 36 {
		months = append(months, l.step(fmt.Sprint("bill ", i), errDeclined))
	}
	r := runnerOf(t, func(ctx context.Context) (err error) {
		for i := 0; i < len(months) && err == nil; i++ {
			err = months[i](ctx)
		}
		return err
	})
	for range months {
		o := r.Run()
		require.Equal(t, settle.ActionRetry, o.Action())
		require.LessOrEqual(t, o.Delay(), time.Second)
	}
	assert.Equal(t, settle.Ack(), r.Run())
}

func TestLoop_YieldsAfterHalfOfTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		iterations := 0
		router := job.NewRouter()
		order.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
			return errOf(job.Loop(ctx, "pages", 0, func(ctx context.Context, i int) (int, bool, error) {
				iterations++
				<-time.After(25 * time.Second)
				return i + 1, i+1 < 100, ctx.Err()
			}))
		})
		r := jobtest.NewRunner(t, router.Handler(), order, "", job.TimeLimit(time.Minute))
		assert.Equal(t, settle.Snooze(0), r.Run())
		assert.Equal(t, settle.Ack(), r.RunAll())
		assert.Equal(t, 100, iterations)
		<-time.After(time.Minute) // for the timers of the stores
	})
}
