package app_test

import (
	"context"
	"errors"
	"sync"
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

// refunds returns a flow that calls the flow "ship", and has a step "refund" if that fails. It then runs next.
func refunds(queue string, refund func(), next flowFunc) flowFunc {
	return func(ctx context.Context, d *settle.Delivery) (string, error) {
		result, err := calls([]string{"ship"}, job.To(queue))(ctx, d)
		if errors.As(err, new(*job.ChildError)) {
			refund()
			result, err = job.Step(ctx, "refund", func(context.Context) (string, error) { return "refunded", nil })
		}
		if err == nil {
			_, err = next(ctx, d)
		}
		return result, err
	}
}

func (f *flows) redriveAll(queue string) int {
	r, err := deadletter.Redrive(f.t.Context(), f.queue(queue).DeadLetters(queue+".dead"), deadletter.Filter{}, deadletter.Options{})
	assert.NoError(f.t, err)
	return r.Done
}

func TestFinalCall_NeverRunsItsFailedChildrenAgain(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		ctx := t.Context()
		f.define("label", fails)
		f.define("ship", func(ctx context.Context, d *settle.Delivery) (string, error) {
			return "", job.Parallel(ctx, func(ctx context.Context) error {
				_, err := calls([]string{"label"})(ctx, d)
				return err
			}, func(ctx context.Context) error {
				_, err := flow.Call(ctx, "pickup", "pickup", job.To("nobody"))
				return err
			})
		})
		id := f.enqueue("order", refunds("other", func() {}, fails))
		f.start()
		f.until(id, endedAs(sqlq.FinalDead))
		ship := f.children(id, "all")[0]
		label, pickup := f.children(ship, "all")[0], f.children(ship, "pickup")[0]
		assert.Contains(t, f.get(label).Cause, "broken")
		shipRuns := f.runsOf("ship")

		assert.Zero(t, f.redriveAll("other"))
		assert.ErrorIs(t, f.other.Resume(ctx, ship), sqlq.ErrNotResumable)
		assert.ErrorIs(t, f.other.Resume(ctx, label), sqlq.ErrNotResumable)
		assert.Equal(t, sqlq.FinalDropped, f.get(pickup).Final)
		f.define("order", refunds("other", func() {}, func(context.Context, *settle.Delivery) (string, error) { return "", nil }))
		require.NoError(t, f.main.Resume(ctx, id))
		assert.Equal(t, "refunded", f.result(id))
		assert.Equal(t, []int{shipRuns, 1}, []int{f.runsOf("ship"), f.runsOf("label")})

		require.EventuallyWithT(t, func(c *assert.CollectT) { // the batch service may have locked a row
			_, err := f.other.Purge(ctx, 0)
			assert.NoError(c, err)
			assert.EqualValues(c, 1, sqltest.One[int64](t, f.db, allJobs))
		}, sqltest.Deadline, 5*time.Millisecond)
	})
}

func TestFinalCall_NeverResumesACancelledChild(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("order", refunds("nobody", func() {}, awaitsApproval(days)))
		f.send(id, "yes")
		f.start()
		sqltest.Eventually(t, f.db, int64(1), "SELECT count(*) FROM jobs_children")
		ship := f.children(id, "all")[0]
		require.NoError(t, f.queue("nobody").Cancel(t.Context(), ship))
		assert.Equal(t, "refunded", f.result(id))
		assert.ErrorIs(t, f.queue("nobody").Resume(t.Context(), ship), sqlq.ErrNotResumable)
	})
}

func TestFinalCall_IsNotOverIfItsChildWasRedrivenMeanwhile(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("ship", fails)
		redrive := sync.OnceFunc(func() {
			f.define("ship", nil)
			assert.Equal(t, 1, f.redriveAll("other"))
		})
		id := f.enqueue("order", refunds("other", redrive, func(context.Context, *settle.Delivery) (string, error) { return "", nil }))
		f.start()
		assert.Equal(t, "(result of ship)", f.result(id))
		assert.Zero(t, f.entry(id, "refund"))
	})
}

// billsForever is a loop whose first three rounds call a child each. The fourth waits.
func billsForever(ctx context.Context, d *settle.Delivery) (string, error) {
	_, err := job.Loop(ctx, "months", 0, func(ctx context.Context, month int) (int, bool, error) {
		next := calls([]string{"bill"}, job.To("other"))
		if month == 3 {
			next = awaitsApproval(days)
		}
		_, err := next(ctx, d)
		return month + 1, month < 3, err
	})
	return "billed", err
}

func hasBilledThrice(info sqlq.Info) bool { return isWaiting(info) && info.Snoozes >= 4 }

func TestLoop_ReleasesTheChildrenOfFinishedIterations(t *testing.T) {
	eachFlows(t, app.Config{Batches: batch.Options{Keep: time.Millisecond}}, func(t *testing.T, f *flows) {
		ctx := t.Context()
		id := f.enqueue("subscription", billsForever)
		f.start()
		f.until(id, hasBilledThrice)
		first := sqltest.One[string](t, f.db, "SELECT min(id) FROM jobs WHERE queue = 'other'")
		r, err := f.deleteJobs(ctx, sqlq.JobFilter{RowID: first})
		require.NoError(t, err)
		assert.Equal(t, []string{id}, r.Parents)

		// The batches of the other children stay, because a deletion of the parent must find those.
		const links = "SELECT count(*) FROM jobs_children"
		sqltest.Eventually(t, f.db, int64(2), links)
		purged, err := f.other.Purge(ctx, 0)
		require.NoError(t, err)
		assert.EqualValues(t, 2, purged)
		sqltest.Eventually(t, f.db, int64(0), links)
		f.send(id, "stop")
		assert.Equal(t, "billed", f.result(id))
	})
}

func TestChildren_AreKeptWithoutTheirLatestMigration(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		ctx := t.Context()
		sqltest.Exec(t, f.db, "ALTER TABLE jobs_children DROP COLUMN released")
		id := f.enqueue("subscription", billsForever)
		f.start()
		f.until(id, hasBilledThrice)
		assert.Len(t, f.log.with("a migration is missing"), 1)
		purged, err := f.other.Purge(ctx, 0)
		require.NoError(t, err)
		assert.Zero(t, purged)
		_, err = f.deleteJobs(ctx, sqlq.JobFilter{State: sqlq.JobCompleted})
		assert.ErrorContains(t, err, "its parent, job "+id)

		require.NoError(t, f.db.Migrate(ctx, batch.ChildrenOf(f.batches).Migrations()))
		assert.EqualValues(t, 3, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs_children WHERE released = 0"))
		f.send(id, "stop")
		assert.Equal(t, "billed", f.result(id))
	})
}

func TestCall_PassesThePriorityOn(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("inherits", calls([]string{"leaf"}, job.To("inherited")))
		f.define("overrides", calls([]string{"leaf"}, job.To("overridden"), job.Priority(3)))
		f.enqueue("root", calls([]string{"inherits", "overrides"}), job.Priority(10))
		f.start()
		sqltest.Eventually(t, f.db, int64(10), "SELECT COALESCE(max(priority), -1) FROM jobs WHERE queue = 'inherited'")
		sqltest.Eventually(t, f.db, int64(3), "SELECT COALESCE(max(priority), -1) FROM jobs WHERE queue = 'overridden'")
	})
}

func TestResume_RunsAChildWithOneAttemptThatNeverStarted(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("root", calls([]string{"payout"}, job.To("payouts"), job.AttemptLimit(1)))
		f.start()
		child := f.onlyChild(id)
		require.NoError(t, f.main.Cancel(t.Context(), id))
		f.until(child, endedAs(sqlq.FinalCancelled))
		require.NoError(t, f.main.Resume(t.Context(), id))
		f.serveOnce("payouts", ack)
		f.until(child, endedAs(sqlq.FinalSucceeded))
	})
}
