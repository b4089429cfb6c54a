package app_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

var (
	// With this backoff, a job that is retried as attempt 2 or later does not return within a test.
	steepBackoff = job.Backoff(settle.Backoff{Base: time.Millisecond, Min: time.Hour, Factor: 1e7, Max: time.Hour})

	monthlyBills  = job.Define[string]("monthly bills", steepBackoff).Returns[string]()
	longImport    = job.Define[string]("long import", steepBackoff, job.MaxAttempts(2)).Returns[string]()
	threeAttempts = job.Define[string]("three attempts", job.Backoff(settle.Backoff{Max: time.Millisecond}), job.MaxAttempts(3)).Returns[string]()

	errNoGateway = errors.New("the payment gateway is unavailable")
)

// Each bill fails once, in the run that has stored the bill before it. Those are more failures than the limit of 25.
func TestWorkflow_RetriesEachStepWithTheFirstBackoff(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		var failed sync.Map
		var bills atomic.Int64
		monthlyBills.Work(f.Router, func(ctx context.Context, _ string, _ *settle.Delivery) (string, error) {
			for month := range 36 {
				_, err := job.Step(ctx, fmt.Sprint("bill ", month), func(context.Context) (int64, error) {
					if _, again := failed.LoadOrStore(month, true); again {
						return bills.Add(1), nil
					}
					if month%2 == 1 {
						panic(errNoGateway)
					}
					return 0, errNoGateway
				})
				if err != nil {
					return "", err
				}
			}
			return "paid", nil
		})
		id, err := monthlyBills.Enqueue(t.Context(), f.main, "ann")
		require.NoError(t, err)
		f.start()
		f.until(id, endedAs(sqlq.FinalSucceeded))
		assert.EqualValues(t, 36, bills.Load())
	})
}

// Every second iteration lasts until the run times out, which happens more often than the job has attempts.
func TestWorkflow_LoopOutlastsManyTimeouts(t *testing.T) {
	t.Parallel()
	f := newFlows(t, openSQLite(t), app.Config{})
	longImport.Work(f.Router, func(ctx context.Context, _ string, _ *settle.Delivery) (string, error) {
		ran := false
		_, err := job.Loop(ctx, "pages", 0, func(ctx context.Context, page int) (int, bool, error) {
			if ran {
				<-ctx.Done()
				return page, true, context.Cause(ctx)
			}
			ran = true
			return page + 1, page < 4, nil
		})
		return "imported", err
	})
	id, err := longImport.Enqueue(t.Context(), f.main, "orders", job.TimeLimit(500*time.Millisecond))
	require.NoError(t, err)
	f.start()
	f.until(id, endedAs(sqlq.FinalSucceeded))
}

// A signal wakes only the run that follows the waiting one, whose number the progress has changed.
func TestWorkflow_IsWokenAfterProgressInItsLastAttempt(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		threeAttempts.Work(f.Router, func(ctx context.Context, _ string, d *settle.Delivery) (string, error) {
			_, err := job.Step(ctx, "charge", func(context.Context) (bool, error) {
				if !d.Final {
					return false, errNoGateway
				}
				return true, nil
			})
			if err != nil {
				return "", err
			}
			value, err := awaitsApproval(time.Hour)(ctx, d)
			return fmt.Sprint(value, " in attempt ", d.Attempt), err
		})
		id, err := threeAttempts.Enqueue(t.Context(), f.main, "ann")
		require.NoError(t, err)
		f.start()
		assert.Zero(t, f.until(id, isWaiting).Attempts)
		require.NoError(t, approval.Send(t.Context(), f.main, id, "approved"))
		assert.JSONEq(t, `"approved in attempt 1"`, string(f.until(id, endedAs(sqlq.FinalSucceeded)).Result))
	})
}

func TestWorkflow_IsDeadLetteredWithoutFurtherProgress(t *testing.T) {
	t.Parallel()
	f := newFlows(t, openSQLite(t), app.Config{})
	var runs atomic.Int64
	threeAttempts.Work(f.Router, func(ctx context.Context, _ string, d *settle.Delivery) (string, error) {
		runs.Add(1)
		_, err := job.Step(ctx, "charge", func(context.Context) (bool, error) {
			if !d.Final {
				return false, errNoGateway
			}
			return true, nil
		})
		if err != nil {
			return "", err
		}
		return job.Step(ctx, "ship", func(context.Context) (string, error) { return "", errNoGateway })
	})
	id, err := threeAttempts.Enqueue(t.Context(), f.main, "ann")
	require.NoError(t, err)
	f.start()
	f.until(id, endedAs(sqlq.FinalDead))
	assert.EqualValues(t, 5, runs.Load(), "three attempts for each step, of which one run has both")
}
