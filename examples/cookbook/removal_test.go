package cookbook

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// stopTenant stops the tenant's schedule and consumer in this process. Call it in every process.
func stopTenant(ctx context.Context, a *app.App[*sqlite.Queue], tenant string) error {
	return errors.Join(a.Scheduler.Remove(ctx, tenant+".digest"), a.StopQueue(ctx, tenant))
}

// deleteTenant deletes the tenant's rows. Call it after stopTenant, when nothing enqueues to the queue
// any more. It is safe to repeat.
func deleteTenant(ctx context.Context, a *app.App[*sqlite.Queue], tenant string) error {
	q := a.EnqueueOnly(tenant)
	// A running job is one that a killed worker has left.
	for _, state := range []sqlq.JobState{sqlq.JobRunning, sqlq.JobScheduled, sqlq.JobRetrying, sqlq.JobReady} {
		ids, err := q.SelectJobs(ctx, sqlq.JobFilter{State: state})
		if err != nil {
			return err
		}
		cancelled, err := q.ChangeJobs(ctx, ids, sqlq.JobChange{Action: sqlq.JobCancel})
		if err != nil {
			return err
		}
		if cancelled.Failed > 0 {
			return fmt.Errorf("%d jobs were not cancelled: %v", cancelled.Failed, cancelled.Errors)
		}
	}
	deleted, err := deadletter.Delete(ctx, q.DeadLetters(tenant+".dead"), deadletter.Filter{}, deadletter.Options{})
	if err != nil {
		return err
	}
	if deleted.Refused > 0 {
		return fmt.Errorf("%d dead letters were not deleted: %v", deleted.Refused, deleted.Refusals)
	}
	if _, err := q.Purge(ctx, 0); err != nil { // the completed jobs, which include the cancelled ones
		return err
	}
	if err := a.Control.Forget(ctx, control.NameOf(q)); err != nil { // the pause and the limits
		return err
	}
	if err := a.Scheduler.Forget(ctx, tenant+".digest"); !errors.Is(err, schedule.ErrNoEntry) {
		return err
	}
	return nil // the schedule is gone, or is not overdue yet
}

func TestTenant_RemovesItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		db, err := sqlite.Open(t.TempDir()+"/app.db", sqlite.Options{})
		require.NoError(t, err)
		defer db.Close()
		a := app.New(db, app.Config{})
		require.NoError(t, a.Migrate(ctx))
		digest := job.Define[string]("digest")
		digest.Work(a.Router, func(_ context.Context, plan string, _ *settle.Delivery) error {
			if plan == "fail" {
				return settle.Permanent(errors.New("no such mailbox"))
			}
			return nil
		})
		for _, tenant := range []string{"acme", "globex"} {
			q := a.Queue(tenant, 1)
			a.Schedule(tenant+".digest", schedule.Every(10*time.Second), q, digest.Periodic(nil))
			require.NoError(t, a.Control.SetDefaultLimit(ctx, tenant, control.Limit{Concurrency: 1}))
			_, err = digest.EnqueueMany(ctx, q, []string{"succeed", "fail"})
			require.NoError(t, err)
			_, err = digest.Enqueue(ctx, q, "wait", job.Delay(time.Hour))
			require.NoError(t, err)
		}
		go a.Run(ctx)
		defer a.Runtime.Shutdown(ctx)
		time.Sleep(15 * time.Second)
		require.NoError(t, a.Control.Pause(ctx, "jobs/acme"))

		require.NoError(t, stopTenant(ctx, a, "acme"))
		require.NoError(t, deleteTenant(ctx, a, "acme"))
		time.Sleep(75 * time.Second) // until the schedule's next run is a minute late
		require.NoError(t, deleteTenant(ctx, a, "acme"))

		queues, err := a.EnqueueOnly("globex").Queues(ctx)
		require.NoError(t, err)
		require.Equal(t, []sqlq.TableQueue{{Name: "globex", DeadLetter: "globex.dead"}}, queues)
		controlled, err := a.Control.Queues(ctx)
		require.NoError(t, err)
		require.Len(t, controlled, 1)
		schedules, err := (&schedule.Scheduler{DB: db}).Status(ctx)
		require.NoError(t, err)
		require.Len(t, schedules, 1)
		require.Len(t, a.Runtime.Subscriptions(), 1)
	})
}
