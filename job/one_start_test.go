package job_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
)

// deployDuring runs a worker until running returns, and then cancels its handlers as a deploy does.
func (s *shop) deployDuring(t *testing.T, workers int, running func()) {
	router := job.NewRouter()
	order.Work(router, func(ctx context.Context, name string, d *settle.Delivery) error {
		work, _ := s.works.Load(name)
		return work.(jobFunc)(ctx, d)
	})
	o := shopOptions
	o.Workers = workers
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.DrainTimeout = time.Millisecond
		rt.Handle(s.queue, router.Handler(), o)
	})
	running()
	require.NoError(t, stop())
}

func TestAttemptLimitOfOne_ContinuesOnlyAfterAStopBetweenSteps(t *testing.T) {
	// stop waits for the deploy in the first run, and then returns the context's error.
	type stopFunc = func(context.Context) error
	step := func(ctx context.Context, name string, f stopFunc) error {
		return errOf(job.Step(ctx, name, func(ctx context.Context) (int, error) { return 0, f(ctx) }))
	}
	pass := func(context.Context) error { return nil }
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		cases := []struct {
			name      string
			continues bool
			work      func(ctx context.Context, stop stopFunc) error
		}{
			{"between steps", true, func(ctx context.Context, stop stopFunc) error {
				err := step(ctx, "charge", pass)
				_ = stop(ctx)
				return errors.Join(err, step(ctx, "ship", pass))
			}},
			{"after a step that ignores it", true, func(ctx context.Context, stop stopFunc) error {
				err := step(ctx, "charge", func(ctx context.Context) error { _ = stop(ctx); return nil })
				return errors.Join(err, step(ctx, "ship", pass))
			}},
			{"between iterations", true, func(ctx context.Context, stop stopFunc) error {
				return errOf(job.Loop(ctx, "pages", 0, func(ctx context.Context, page int) (int, bool, error) {
					_ = stop(ctx)
					return page + 1, page < 2, nil
				}))
			}},
			{"before a sleep", true, func(ctx context.Context, stop stopFunc) error {
				_ = stop(ctx)
				return job.Sleep(ctx, "pause", time.Millisecond)
			}},
			{"snoozed", true, func(ctx context.Context, stop stopFunc) error {
				if stop(ctx) != nil {
					return job.Snooze(0)
				}
				return nil
			}},
			{"in a step", false, func(ctx context.Context, stop stopFunc) error {
				return errors.Join(step(ctx, "reserve", pass), step(ctx, "charge", stop))
			}},
			{"in a step before a sleep", false, func(ctx context.Context, stop stopFunc) error {
				_ = step(ctx, "charge", stop)
				_ = job.Sleep(ctx, "pause", time.Hour)
				return nil
			}},
			{"before the first step", false, func(ctx context.Context, stop stopFunc) error {
				_ = stop(ctx)
				return step(ctx, "notify", pass)
			}},
			{"after the last step", false, func(ctx context.Context, stop stopFunc) error {
				return errors.Join(step(ctx, "reserve", pass), stop(ctx))
			}},
		}
		var waiting sync.WaitGroup
		waiting.Add(len(cases))
		ids := make([]string, len(cases))
		for i, c := range cases {
			var stopped atomic.Bool
			ids[i] = s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
				return c.work(ctx, func(ctx context.Context) error {
					if !stopped.Swap(true) {
						waiting.Done()
						<-ctx.Done()
					}
					return ctx.Err()
				})
			}, job.AttemptLimit(1))
		}
		s.deployDuring(t, len(cases), waiting.Wait)
		s.start(t, false)
		for i, c := range cases {
			if _, err := wait[struct{}](t, s, ids[i]); c.continues {
				assert.NoError(t, err, c.name)
			} else {
				assert.ErrorContains(t, err, settle.ErrInterrupted.Error(), c.name)
			}
		}
	})
}

func TestAttemptLimitOfOne_ContinuesAfterAStopInStepTx(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		running := make(chan struct{})
		var stopped atomic.Bool
		id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
			_, err := job.Step(ctx, "charge", constant(1))
			return errors.Join(err, errOf(job.StepTx(ctx, s.DB, "book", book(1, func(ctx context.Context) error {
				if !stopped.Swap(true) {
					close(running)
					<-ctx.Done()
				}
				return ctx.Err()
			}))))
		}, job.AttemptLimit(1))
		s.deployDuring(t, 1, func() { <-running })
		s.start(t, false)
		require.NoError(t, errOf(wait[struct{}](t, s, id)))
		assert.Equal(t, 1, s.booked(t, 1))
	})
}
