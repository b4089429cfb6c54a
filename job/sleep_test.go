package job_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
)

// finish runs a job through its snoozes in a synctest bubble, and returns how long it took.
func finish(t *testing.T, work func(context.Context) error) time.Duration {
	start := time.Now()
	r := runnerOf(t, work)
	for o := r.Run(); o.Action() != settle.ActionAck; o = r.Run() {
		require.Equal(t, settle.ActionSnooze, o.Action(), o)
		<-time.After(o.Delay())
	}
	return time.Since(start).Round(time.Minute)
}

func TestSleep_DoesNotDelayOtherBranches(t *testing.T) {
	for name, minute := range map[string]func(context.Context) error{
		"sleep": func(ctx context.Context) error { return job.Sleep(ctx, "short", time.Minute) },
		"step": func(ctx context.Context) error {
			return errOf(job.Step(ctx, "slow", func(context.Context) (time.Time, error) { return <-time.After(time.Minute), nil }))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				var next time.Duration
				total := finish(t, func(ctx context.Context) error {
					return job.Parallel(ctx, sleeps("long", time.Hour), func(ctx context.Context) (err error) {
						if err = minute(ctx); err == nil {
							next, err = job.Step(ctx, "next", constant(time.Since(start)))
						}
						return err
					})
				})
				assert.Equal(t, time.Minute, next.Round(time.Minute))
				assert.Equal(t, time.Hour, total)
			})
		})
	}
}

// The branches start late, and every error is ignored.
func TestSleep_OverlapsOnlyAcrossBranches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		assert.Equal(t, 3*time.Hour, finish(t, func(ctx context.Context) error {
			var all []branch
			for i := range 4 {
				both := inTurn(sleeps(fmt.Sprint("first ", i), time.Hour), sleeps(fmt.Sprint("second ", i), time.Hour))
				all = append(all, after(time.Duration(i)*time.Second, replaced(both, nil)))
			}
			_ = job.Parallel(ctx, all...)
			return job.Sleep(ctx, "third", time.Hour)
		}))
	})
}

func TestSleep_LeavesTheEnclosingStepUnfinished(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var keys []string
		finish(t, func(ctx context.Context) error {
			return errOf(job.Step(ctx, "best effort", func(ctx context.Context) (int, error) {
				_, _, _ = remind(ctx, 0, time.Hour, &keys)
				return 0, nil
			}))
		})
		assert.Len(t, keys, 1)
	})
}

// This is the manual's way to branch on a failure. A second charge would succeed.
func TestSleep_KeepsTheBranchOfAStoredFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var effects []string
		effect := func(ctx context.Context, name string) (declined bool, err error) {
			return job.Step(ctx, name, func(context.Context) (bool, error) {
				effects = append(effects, name)
				return len(effects) == 1, nil
			})
		}
		finish(t, func(ctx context.Context) error {
			declined, err := effect(ctx, "charge")
			require.NoError(t, err)
			if declined {
				return errors.Join(errOf(effect(ctx, "cancel-order")), job.Sleep(ctx, "pause", time.Hour))
			}
			return errOf(effect(ctx, "ship"))
		})
		assert.Equal(t, []string{"charge", "cancel-order"}, effects)
	})
}
