package app_test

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
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

var errBroken = settle.Permanent(errors.New("broken"))

// largeResult is too large for the steps of a parent, which therefore needs its child's row in every run.
var largeResult = strings.Repeat("x", 64<<10)

func returnsLargeResult(context.Context, *settle.Delivery) (string, error) { return largeResult, nil }

func fails(context.Context, *settle.Delivery) (string, error) { return "", errBroken }

func TestMap_ReturnsTheResultsOfATree(t *testing.T) {
	eachFlowsIn(t, nil, app.Config{}, func(t *testing.T, f *flows) {
		var leaves []string
		want := ""
		for i := range 30 {
			leaves = append(leaves, fmt.Sprint(i))
			want += fmt.Sprintf("(result of %d)", i)
		}
		f.define("middle", calls(leaves))
		f.define("tenant", func(_ context.Context, d *settle.Delivery) (string, error) {
			return fmt.Sprint(d.Place().Queue, " ", d.Key, " ", d.Headers["plan"]), nil
		})
		id := f.enqueue("root", calls([]string{"middle", "tenant"}, job.To("other")), job.Key("acme"), job.Header("plan", "pro"))
		f.start()
		assert.Equal(t, "("+want+")(jobs/other acme pro)", f.result(id))
		assert.Equal(t, []int{2, 2, 1}, []int{f.runsOf("root"), f.runsOf("middle"), f.runsOf("7")})
		parent, err := f.batches.Batch(f.entry(id, "all").Batch).ParentJob(t.Context())
		require.NoError(t, err)
		assert.Equal(t, id, parent)
	})
}

func TestResume_RunsOnlyFailedChildrenAgain(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("middle", calls([]string{"good", "bad"}, job.To("other")))
		f.define("bad", fails)
		id := f.enqueue("root", calls([]string{"middle"}))
		f.start()
		assert.Contains(t, f.until(id, endedAs(sqlq.FinalDead)).Cause, "1 of 1 child jobs failed")
		assert.ErrorIs(t, f.other.Resume(t.Context(), id), sqlq.ErrNotFound)

		require.NoError(t, f.main.Resume(t.Context(), id))
		f.until(id, endedAs(sqlq.FinalDead))
		assert.Equal(t, 2, f.runsOf("bad"), "each resume revives a child once")

		f.define("bad", nil)
		_, err := deadletter.Redrive(t.Context(), f.main.DeadLetters("main.dead"), deadletter.Filter{IDs: []string{id}}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, "((result of good)(result of bad))", f.result(id))
		assert.Equal(t, []int{1, 3}, []int{f.runsOf("good"), f.runsOf("bad")})
		assert.ErrorIs(t, f.main.Resume(t.Context(), id), sqlq.ErrNotResumable)
	})
}

func TestResume_LeavesAChildWithOneAttemptToTheOperator(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("payout", fails)
		id := f.enqueue("root", calls([]string{"payout"}, job.AttemptLimit(1)))
		f.start()
		f.until(id, endedAs(sqlq.FinalDead))
		require.NoError(t, f.main.Resume(t.Context(), id))
		f.until(id, endedAs(sqlq.FinalDead))
		assert.Equal(t, 1, f.runsOf("payout"))

		// The child's batch has finished, so the parent has to wait for it in a new one.
		f.define("payout", awaitsApproval(days))
		child := f.children(id, "all")[0]
		require.NoError(t, f.main.Resume(t.Context(), child))
		require.NoError(t, f.main.Resume(t.Context(), id))
		f.until(id, isWaiting)
		f.send(child, "paid")
		assert.Equal(t, "(paid)", f.result(id))
	})
}

func TestCancel_ReachesDescendantsAndCanBeResumed(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		f.define("leaf", awaitsApproval(days))
		f.define("middle", calls([]string{"leaf"}, job.To("other")))
		id := f.enqueue("root", calls([]string{"middle"}))
		f.start()
		f.until(id, isWaiting)
		middle := f.children(id, "all")[0]
		f.until(middle, isWaiting)
		leaf := f.children(middle, "all")[0]
		f.until(leaf, func(info sqlq.Info) bool { return info.Snoozes > 0 })

		require.NoError(t, f.main.Cancel(t.Context(), id))
		f.until(leaf, endedAs(sqlq.FinalCancelled))
		f.send(leaf, "while cancelled")
		require.NoError(t, f.main.Resume(t.Context(), id))
		assert.Equal(t, "((while cancelled))", f.result(id))
	})
}

func TestCancel_KeepsAStepThatFinishesMeanwhile(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("paid", func(ctx context.Context, d *settle.Delivery) (string, error) {
			return job.Step(ctx, "charge", func(context.Context) (string, error) {
				return fmt.Sprint("run ", f.runsOf("paid")), f.main.Cancel(t.Context(), d.ID)
			})
		})
		f.start()
		f.until(id, func(info sqlq.Info) bool { return strings.Contains(string(info.Steps), "run 1") })
		cancelled := f.get(id).Processed
		require.NoError(t, f.main.Resume(t.Context(), id))
		assert.Greater(t, f.get(id).Due.Sub(cancelled), 29*time.Second, "its first run may last for a lease")
		_ = f.main.Reschedule(t.Context(), id, 0) // on a slow machine it is due already
		assert.Equal(t, "run 1", f.result(id))
	})
}

func TestResume_DoesNotWaitForARunThatWasCancelledLongAgo(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("old", nil)
		require.NoError(t, f.main.Cancel(t.Context(), id))
		yesterday := time.Now().Add(-24 * time.Hour).UnixMicro()
		sqltest.Exec(t, f.db, fmt.Sprintf(`UPDATE jobs SET history = '%d worker 1 {"end":%[1]d,"outcome":"cancelled"}'`, yesterday))
		require.NoError(t, f.main.Resume(t.Context(), id))
		assert.Less(t, time.Until(f.get(id).Due), 10*time.Second)
	})
}

func TestMap_FailsForADeletedChild(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("root", calls([]string{"never"}, job.To("nobody")))
		f.start()
		f.until(id, isWaiting)
		sqltest.Exec(t, f.db, "DELETE FROM jobs WHERE queue = 'nobody'")
		assert.Contains(t, f.until(id, endedAs(sqlq.FinalDead)).Cause, "the child job was deleted")
	})
}

func TestDeleteJobs_OfCompletedJobsKeepsTheChildrenOfAWaitingParent(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("leaf", returnsLargeResult)
		reached := make(chan struct{}, 100)
		parent := func(ctx context.Context, d *settle.Delivery) (string, error) {
			result, err := calls([]string{"leaf"}, job.To("other"))(ctx, d)
			if err == nil {
				reached <- struct{}{}
				_, err = awaitsApproval(days)(ctx, d)
			}
			return result, err
		}
		id := f.enqueue("root", parent)
		f.start()
		<-reached
		f.until(id, isWaiting)

		completed := sqlq.JobFilter{State: sqlq.JobCompleted}
		r, err := f.deleteJobs(t.Context(), completed)
		require.ErrorContains(t, err, "its parent, job "+id+", is unfinished")
		assert.Equal(t, []int{0, 1}, []int{r.Done, r.Failed})

		f.send(id, "yes")
		assert.Equal(t, "("+largeResult+")", f.result(id))
		child := f.children(id, "all")[0]
		r, err = f.deleteJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobCompleted, RowID: child})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Done)
	})
}

func TestDeleteJobs_ErasesDescendantsAndSignals(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		running, release := make(chan struct{}), make(chan struct{})
		f.define("leaf", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			close(running)
			select {
			case <-release:
			case <-ctx.Done():
			}
			return "", nil
		})
		f.define("middle", calls([]string{"leaf"}, job.To("other")))
		id := f.enqueue("root", func(ctx context.Context, d *settle.Delivery) (string, error) {
			return job.Loop(ctx, "rounds", "", func(ctx context.Context, _ string) (string, bool, error) {
				result, err := calls([]string{"middle"})(ctx, d)
				return result, false, err
			})
		})
		kept := f.enqueue("kept", nil, job.Delay(days))
		f.send(id, "secret")
		f.send(kept, "kept")
		f.start()
		<-running
		f.until(id, isWaiting)
		_, err := f.deleteJobs(t.Context(), sqlq.JobFilter{RowID: id})
		require.ErrorIs(t, err, sqlq.ErrInFlight)

		close(release)
		f.result(id)
		f.deadSignals("approval", "without reading", 1)
		_, err = f.deleteJobs(t.Context(), sqlq.JobFilter{RowID: id})
		require.NoError(t, err)
		assert.EqualValues(t, 2, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs"), "the other job and its signal")
	})
}

func TestRetention_KeepsChildrenUntilTheirParentSucceeds(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("child", returnsLargeResult)
		id := f.enqueue("root", func(ctx context.Context, d *settle.Delivery) (string, error) {
			result, err := calls([]string{"child"}, job.To("other"))(ctx, d)
			_, waitErr := awaitsApproval(days)(ctx, d)
			return result, errors.Join(err, waitErr)
		})
		f.start()
		f.until(id, func(info sqlq.Info) bool { return isWaiting(info) && info.Snoozes == 2 })
		purge := func() (children, batches int64) {
			sqltest.Exec(t, f.db, "UPDATE jobs_batches SET finished_at = 1")
			children, err := f.other.Purge(t.Context(), 0)
			require.NoError(t, err)
			_, err = batch.New(f.main, batch.Options{}).Purge(t.Context(), 0)
			require.NoError(t, err)
			return children, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs_batches")
		}
		children, batches := purge()
		assert.Equal(t, []int64{0, 1}, []int64{children, batches})
		f.send(id, "yes")
		assert.Equal(t, "("+largeResult+")", f.result(id))
		children, batches = purge()
		assert.Equal(t, []int64{1, 1}, []int64{children, batches})
	})
}

func TestBatchService_PurgesTheChildrenBatchOfAJobThatIsGone(t *testing.T) {
	eachFlows(t, app.Config{Batches: batch.Options{Keep: time.Millisecond}}, func(t *testing.T, f *flows) {
		gone := f.enqueue("gone", calls([]string{"child"}))
		kept := f.enqueue("kept", calls([]string{"child"}))
		f.start()
		f.result(gone)
		f.result(kept)
		sqltest.Exec(t, f.db, "DELETE FROM jobs WHERE id = "+gone)
		sqltest.Eventually(t, f.db, int64(1), "SELECT count(*) FROM jobs_children")
		assert.Len(t, f.children(kept, "all"), 1)
	})
}

func TestMigrate_CreatesTheTableOfChildrenOnlyAfterUse(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	a, _ := migrated(t, db, app.Config{})
	assert.Zero(t, sqltest.One[int64](t, db.Database(), "SELECT count(*) FROM sqlite_schema WHERE name = 'jobs_children'"))
	before := len(a.Migrations())
	a.Router.Use(flow)
	assert.Len(t, a.Migrations(), before, "a further element would renumber the tables that a program appends")
	a.Queue("main", 1)
	assert.ErrorContains(t, a.Run(bounded(t)), "call Router.Use before the app's Migrate")
}

func TestWaits_NeedDeadLettersInTheJobsOwnTable(t *testing.T) {
	t.Parallel()
	db := openSQLite(t)
	a, _ := migrated(t, db, app.Config{})
	dead := sqlq.Jobs("letters", "main")
	require.NoError(t, db.Queue(dead).CreateTable(t.Context()))
	a.Router.Use(approval)
	errs := make(chan error, 1)
	flow.Work(a.Router, func(ctx context.Context, _ string, d *settle.Delivery) (string, error) {
		_, err := awaitsApproval(days)(ctx, d)
		errs <- err
		return "", err
	})
	_, err := flow.Enqueue(t.Context(), a.Queue("main", 1, app.With(settle.Options{DeadLetter: "table:letters"})), "")
	require.NoError(t, err)
	start(t, a.Run)
	err = <-errs
	assert.ErrorIs(t, err, errors.ErrUnsupported)
	assert.ErrorContains(t, err, "remove Options.DeadLetter")
}
