package job_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/sqlq"
)

type branch = func(context.Context) error

var errDeclined = errors.New("declined")

func sleepsADay(ctx context.Context) error { return job.Sleep(ctx, "day", 24*time.Hour) }

// charges returns a step that ends with err after d.
func charges(d time.Duration, err error) branch {
	return func(ctx context.Context) error {
		return errOf(job.Step(ctx, "charge", func(ctx context.Context) (int, error) {
			select {
			case <-time.After(d):
				return 0, err
			case <-ctx.Done():
				return 0, errors.New("request aborted")
			}
		}))
	}
}

func returns(err error) branch { return func(context.Context) error { return err } }

func mapError(b branch, convert func(error) error) branch {
	return func(ctx context.Context) error { return convert(b(ctx)) }
}

func replaced(b branch, err error) branch { return mapError(b, func(error) error { return err }) }

func inTurn(a, b branch) branch {
	return func(ctx context.Context) error { return errors.Join(a(ctx), b(ctx)) }
}

func concurrently(combine func(...error) error, cancels bool, a, b branch) branch {
	return func(ctx context.Context) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		errs := make(chan error)
		go func() { errs <- a(ctx) }()
		go func() { errs <- b(ctx) }()
		first := <-errs
		if cancels && first != nil {
			cancel(first)
		}
		return combine(first, <-errs)
	}
}

// group behaves like an errgroup.Group, and cancellingGroup like one of errgroup.WithContext.
func group(a, b branch) branch { return concurrently(cmp.Or[error], false, a, b) }

func cancellingGroup(a, b branch) branch { return concurrently(cmp.Or[error], true, a, b) }

func joined(a, b branch) branch { return concurrently(errors.Join, false, a, b) }

func TestSleep_YieldsToAFailure(t *testing.T) {
	for want, failure := range map[settle.Action]error{settle.ActionRetry: errDeclined, settle.ActionDeadLetter: settle.Permanent(errDeclined)} {
		fast := charges(time.Second, failure)
		slow := charges(time.Minute, failure)
		for name, work := range map[string]branch{
			"first error":      group(sleepsADay, fast),
			"second error":     group(sleepsADay, slow),
			"cancelled sleep":  cancellingGroup(sleepsADay, fast),
			"joined":           joined(sleepsADay, fast),
			"joined in turn":   inTurn(fast, sleepsADay),
			"replaced failure": group(sleepsADay, replaced(fast, failure)),
			"outside a step": cancellingGroup(sleepsADay, func(context.Context) error {
				<-time.After(time.Millisecond)
				return failure
			}),
			"nested": func(ctx context.Context) error {
				return errOf(job.Step(ctx, "outer", func(ctx context.Context) (int, error) { return 0, joined(sleepsADay, fast)(ctx) }))
			},
			"recovered panic": group(sleepsADay, func(ctx context.Context) (err error) {
				defer func() { err = recover().(error) }()
				return errOf(job.Step(ctx, "charge", func(context.Context) (int, error) { panic(failure) }))
			}),
		} {
			t.Run(fmt.Sprint(name, " ", want), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					o := runnerOf(t, work).Run()
					assert.Equal(t, want, o.Action())
					assert.ErrorIs(t, o.Cause(), errDeclined)
				})
			})
		}
	}
}

func TestSleep_YieldsToOtherEndings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run := func(work branch) settle.Outcome { return runnerOf(t, work).Run() }
		assert.ErrorIs(t, run(joined(sleepsADay, returns(settle.Permanent(errDeclined)))).Cause(), errDeclined)
		assert.ErrorIs(t, run(group(sleepsADay, inTurn(charges(0, nil), charges(0, nil)))).Cause(), job.ErrDuplicateStep)
		assert.Equal(t, settle.Snooze(time.Hour), run(group(sleepsADay, returns(job.Snooze(time.Hour)))))
		assert.Equal(t, settle.Snooze(time.Hour), run(group(sleepsADay, charges(time.Minute, job.Snooze(time.Hour)))))
		assert.Panics(t, func() { run(mapError(sleepsADay, func(err error) error { panic(err) })) })
	})
}

func TestSleep_PrevailsWithoutAReturnedFailure(t *testing.T) {
	optional := replaced(charges(time.Second, errDeclined), nil)
	renamed := replaced(sleepsADay, settle.Permanent(errors.New("not yet")))
	for name, c := range map[string]struct {
		work  branch
		warns bool
	}{
		"wrapped":            {group(mapError(sleepsADay, settle.Permanent), charges(time.Second, nil)), false},
		"replaced":           {group(renamed, charges(time.Second, nil)), true},
		"replaced by snooze": {replaced(sleepsADay, job.Snooze(0)), false},
		"optional step":      {inTurn(optional, sleepsADay), false},
		"optional, replaced": {inTurn(optional, renamed), true},
		"optional branch":    {group(optional, sleepsADay), true},
		"retried step":       {group(inTurn(optional, charges(0, nil)), sleepsADay), false},
		"cancelled sibling":  {cancellingGroup(sleepsADay, charges(time.Minute, nil)), false},
		"stopped successor":  {inTurn(sleepsADay, charges(0, nil)), false},
		"all dropped":        {replaced(group(sleepsADay, charges(time.Minute, errDeclined)), nil), true},
		"replaced in a step": {func(ctx context.Context) error {
			return errOf(job.Step(ctx, "outer", func(ctx context.Context) (int, error) { return 0, renamed(ctx) }))
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			logged := captureLog(t)
			synctest.Test(t, func(t *testing.T) {
				o := runnerOf(t, c.work).Run()
				assert.Equal(t, settle.ActionSnooze, o.Action())
				assert.Equal(t, 24*time.Hour, o.Delay().Round(time.Hour))
				assert.Equal(t, c.warns, strings.Contains(logged.String(), "job sleeps despite an error"), logged)
			})
		})
	}
}

func TestSleep_KeepsTheOutcomeOfAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, want := range []settle.Outcome{settle.Drop(nil), settle.DeadLetter(errDeclined), settle.RetryAfter(time.Minute, errDeclined)} {
			router := job.NewRouter()
			order.Handle(router, func(ctx context.Context, _ string, _ *settle.Delivery) settle.Outcome {
				assert.ErrorIs(t, group(sleepsADay, charges(0, errDeclined))(ctx), errDeclined)
				return want
			})
			assert.Equal(t, want, jobtest.Run(t, router, order, ""))
		}
	})
}

func TestSleep_AlongsideAStepWhoseContextEnds(t *testing.T) {
	captureLog(t)
	synctest.Test(t, func(t *testing.T) {
		limited := job.Define[string]("limited", job.Timeout(time.Minute), job.MaxAttempts(2))
		router := job.NewRouter()
		limited.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
			return group(sleepsADay, charges(time.Hour, nil))(ctx)
		})
		r := jobtest.NewRunner(t, router.Handler(), limited, "")
		assert.ErrorContains(t, r.Run().Cause(), "request aborted")
		assert.Equal(t, 24*time.Hour, r.Run().Delay().Round(time.Hour), "the step may be optional, so the last attempt is kept")

		shutsDown := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			ctx, cancel := context.WithCancel(ctx)
			time.AfterFunc(30*time.Second, cancel)
			return router.Handler()(ctx, d)
		}
		assert.Equal(t, settle.Snooze(0), jobtest.NewRunner(t, shutsDown, limited, "").Run())
	})
}

func TestSleep_LetsAFailureReachTheRecord(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			return joined(charges(0, errDeclined), sleepsADay)(ctx)
		})
		s.start(t, false)
		var end *job.EndedError
		require.ErrorAs(t, errOf(wait[struct{}](t, s, id)), &end)
		assert.Equal(t, sqlq.FinalDead, end.State)
		assert.Contains(t, end.Cause, "declined")
	})
}
