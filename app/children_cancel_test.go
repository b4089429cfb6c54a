package app_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// withoutSweeps makes the batch service do only what this process asks of it.
var withoutSweeps = app.Config{Batches: batch.Options{Every: time.Hour}}

const unfinishedJobs = "SELECT count(*) FROM jobs WHERE processed_at IS NULL"

// queue returns a queue of the app's table that the app does not consume.
func (f *flows) queue(name string) *engine.Queue {
	return engine.NewQueue(f.db, sqlq.Jobs("jobs", name))
}

// onlyChild waits until a job waits for its call "all", and returns the first child.
func (f *flows) onlyChild(parent string) string {
	f.t.Helper()
	f.until(parent, func(info sqlq.Info) bool { return info.Snoozes > 0 })
	return f.children(parent, "all")[0]
}

func TestBatch_FinishesWithItsLastMember(t *testing.T) {
	eachFlows(t, withoutSweeps, func(t *testing.T, f *flows) {
		ctx := t.Context()
		f.start()
		outer, err := f.batches.Create(ctx, batch.OnFinish(flow, "finished"))
		require.NoError(t, err)
		inner, err := f.batches.Create(ctx, batch.Parent(outer))
		require.NoError(t, err)
		f.define("member", awaitsApproval(days))
		member, err := flow.Enqueue(ctx, inner, "member")
		require.NoError(t, err)
		require.NoError(t, inner.Close(ctx))
		require.NoError(t, outer.Close(ctx))
		f.send(member, "yes")

		empty, err := f.batches.Create(ctx, batch.OnFinish(flow, "finished"))
		require.NoError(t, err)
		require.NoError(t, empty.Close(ctx))
		require.Eventually(t, func() bool { return f.runsOf("finished") == 2 }, sqltest.Deadline, 5*time.Millisecond)

		assert.Equal(t, "(result of leaf)", f.result(f.enqueue("root", calls([]string{"leaf"}))))
	})
}

func TestCancel_ReachesTheWholeTreeWithoutASweep(t *testing.T) {
	eachFlows(t, withoutSweeps, func(t *testing.T, f *flows) {
		compensates := func(names []string, options ...job.Option) flowFunc {
			return func(ctx context.Context, d *settle.Delivery) (string, error) {
				result, err := calls(names, options...)(ctx, d)
				assert.NotErrorAs(t, err, new(*job.ChildError), "a cancelled job never sees its children fail")
				return result, err
			}
		}
		f.define("lower", compensates([]string{"leaf", "leaf"}, job.To("nobody")))
		f.define("upper", compensates([]string{"lower", "lower"}))
		id := f.enqueue("root", compensates(slices.Repeat([]string{"upper"}, 3)))
		f.start()
		sqltest.Eventually(t, f.db, int64(12), "SELECT count(*) FROM jobs WHERE queue = 'nobody'")

		require.NoError(t, f.main.Cancel(t.Context(), id))
		sqltest.Eventually(t, f.db, int64(22), "SELECT count(*) FROM jobs WHERE final_state = 'cancelled'")
		_, err := f.deleteJobs(t.Context(), sqlq.JobFilter{RowID: id})
		require.NoError(t, err)
		assert.Zero(t, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs"))
	})
}

func TestCancel_StopsAnEndlessChain(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("link", calls([]string{"link"}))
		f.start()
		require.Eventually(t, func() bool { return f.runsOf("link") > 10 }, sqltest.Deadline, time.Millisecond)
		require.NoError(t, f.main.Cancel(t.Context(), id))
		atCancel := sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs")
		sqltest.Eventually(t, f.db, int64(0), unfinishedJobs)
		assert.LessOrEqual(t, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs"), atCancel+1, "one call may have been committing")
	})
}

func TestCancel_ReachesAChildThatWasResumedAfterItsBatchFinished(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("child", fails)
		id := f.enqueue("root", func(ctx context.Context, d *settle.Delivery) (string, error) {
			return "", job.Parallel(ctx, func(ctx context.Context) error {
				_, _ = flow.Call(ctx, "all", "child") // the call stays open while the other function waits
				return nil
			}, func(ctx context.Context) error {
				_, err := awaitsApproval(days)(ctx, d)
				return err
			})
		})
		f.start()
		child := f.onlyChild(id)
		f.until(id, func(info sqlq.Info) bool { return isWaiting(info) && info.Snoozes > 1 })
		f.define("child", awaitsApproval(days))
		require.NoError(t, f.main.Resume(t.Context(), child))
		f.until(child, isWaiting)
		require.NoError(t, f.main.Cancel(t.Context(), id))
		f.until(child, endedAs(sqlq.FinalCancelled))
	})
}

func TestCall_StartsNoChildrenBelowACancelledJob(t *testing.T) {
	eachFlows(t, withoutSweeps, func(t *testing.T, f *flows) {
		f.define("lower", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if _, err := awaitsApproval(days)(ctx, d); err != nil {
				return "", err
			}
			return calls([]string{"leaf"})(ctx, d)
		})
		f.define("upper", calls([]string{"lower"}))
		id := f.enqueue("root", calls([]string{"upper"}))
		f.start()
		lower := f.onlyChild(f.onlyChild(id))
		f.until(lower, isWaiting)

		// This is a cancellation that no service has noticed yet.
		sqltest.Exec(t, f.db, "UPDATE jobs SET processed_at = created_at, final_state = 'cancelled' WHERE id = "+id)
		f.send(lower, "go on")
		f.until(lower, func(info sqlq.Info) bool { return info.Snoozes > 1 })
		assert.EqualValues(t, 2, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs_children"))
		assert.Zero(t, f.runsOf("leaf"))
	})
}

func TestResume_KeepsTheDueTimeOfAChildThatNeverStarted(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.start()
		for _, delay := range []time.Duration{24 * time.Hour, 365 * 24 * time.Hour} {
			id := f.enqueue(fmt.Sprint(delay), calls([]string{"reminder"}, job.Delay(delay)))
			child := f.onlyChild(id)
			due := f.get(child).Due
			require.NoError(t, f.main.Cancel(t.Context(), id))
			f.until(child, endedAs(sqlq.FinalCancelled))
			require.NoError(t, f.main.Resume(t.Context(), id))
			revived := f.until(child, func(info sqlq.Info) bool { return info.Final != sqlq.FinalCancelled })
			assert.Equal(t, sqlq.StateDelayed, revived.State)
			assert.WithinDuration(t, due, revived.Due, time.Millisecond)
		}
	})
}

// serveOnce consumes a queue as another service would, with an attempt limit of 1.
func (f *flows) serveOnce(queue string, handler settle.Handler) {
	rt := &settle.Runtime{Logger: new(logLines).logger()}
	rt.Handle(f.queue(queue), handler, settle.Options{MaxAttempts: 1, DeadLetter: queue + ".dead"})
	start(f.t, rt.Run)
}

func TestResume_RepeatsNoChildOfAnotherServiceWithOneAttempt(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		payouts := make(chan struct{}, 10)
		f.serveOnce("payouts", func(context.Context, *settle.Delivery) settle.Outcome {
			payouts <- struct{}{}
			return settle.Retry(context.DeadlineExceeded)
		})
		id := f.enqueue("root", calls([]string{"payout"}, job.To("payouts")))
		f.start()
		f.until(id, endedAs(sqlq.FinalDead))
		child := f.children(id, "all")[0]
		cause := f.get(child).Cause

		require.NoError(t, f.main.Resume(t.Context(), id))
		f.until(id, endedAs(sqlq.FinalDead))
		assert.Len(t, payouts, 1)
		assert.Equal(t, cause, f.get(child).Cause)

		// A crash leaves no limit in the history, and neither does a worker of an earlier release.
		sqltest.Exec(t, f.db, "UPDATE jobs SET history = '1767055642123456 worker 1' WHERE id = "+child)
		require.NoError(t, f.main.Resume(t.Context(), id))
		f.until(id, endedAs(sqlq.FinalDead))
		assert.Len(t, payouts, 1)
	})
}

func TestResume_GivesAChildOfAnotherServiceAllItsAttempts(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		attempts := make(chan int, 10)
		rt := &settle.Runtime{Logger: new(logLines).logger()}
		rt.Handle(f.queue("remote"), func(_ context.Context, d *settle.Delivery) settle.Outcome {
			attempts <- d.Attempt
			return settle.DeadLetter(errBroken)
		}, settle.Options{MaxAttempts: 2, DeadLetter: "remote.dead"})
		start(t, rt.Run)
		id := f.enqueue("root", calls([]string{"child"}, job.To("remote")))
		f.start()
		f.until(id, endedAs(sqlq.FinalDead))
		require.NoError(t, f.main.Resume(t.Context(), id))
		f.until(id, endedAs(sqlq.FinalDead))
		require.Len(t, attempts, 2)
		assert.Equal(t, []int{1, 1}, []int{<-attempts, <-attempts})
	})
}

func TestResume_TakesTheUniqueKeyAgain(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		ctx := t.Context()
		key := job.Unique("order-42")
		first := f.enqueue("order", func(ctx context.Context, d *settle.Delivery) (string, error) {
			for name := range d.Headers {
				assert.NotContains(t, name, "unique")
			}
			return fails(ctx, d)
		}, key)
		f.start()
		f.until(first, endedAs(sqlq.FinalDead))
		second := f.enqueue("order", awaitsApproval(days), key)
		require.NotEqual(t, first, second)

		err := f.main.Resume(ctx, first)
		require.ErrorIs(t, err, settle.ErrDuplicate)
		assert.ErrorContains(t, err, "job "+second+" holds")
		assert.Equal(t, sqlq.FinalDead, f.get(first).Final)

		f.until(second, isWaiting)
		require.NoError(t, f.main.Cancel(ctx, second))
		require.NoError(t, f.main.Resume(ctx, first))
		assert.Equal(t, first, f.enqueue("order", awaitsApproval(days), key))
		assert.ErrorContains(t, f.main.Resume(ctx, second), "job "+first+" holds")
	})
}
