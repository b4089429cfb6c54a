//go:build !basic

package guides_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Each test runs a pattern of docs/from-river.md on River and on settle, and expects the same effects.

func TestRiver_ScheduleThatIsUniqueForItsIntervalMissesNoRun(t *testing.T) {
	t.Parallel()
	s := newMailService(t)
	var runs atomic.Int64
	s.runRiver(s.recordOnRiver, river.NewPeriodicJob(river.PeriodicInterval(time.Second), func() (river.JobArgs, *river.InsertOpts) {
		n := runs.Add(1)
		due := time.Unix(n, 0) // otherwise River takes the period from its clock, and a late tick displaces the next
		return email{N: int(n)}, &river.InsertOpts{ScheduledAt: due, UniqueOpts: river.UniqueOpts{ByPeriod: time.Second}}
	}, nil))

	var first atomic.Int64
	numbered := func(at time.Time) email {
		first.CompareAndSwap(0, at.Unix())
		return email{N: int(at.Unix()-first.Load()) + 1}
	}
	s.runSettle(s.recordOnSettle)
	s.runScheduler(schedule.Entry{
		Name: "digest", When: schedule.Every(time.Second), To: s.queue, Missed: schedule.MissedAll,
		Message: sendEmail.Periodic(numbered, job.UniquePer("all", time.Second)),
	})

	s.await("1 1 2 2 3 3 4 4 5 5 6 6", "SELECT string_agg(n::text, ' ' ORDER BY n) FROM effects WHERE n <= 6")
}

func TestRiver_HandlerEnqueuesItsSuccessor(t *testing.T) {
	t.Parallel()
	s := newMailService(t)
	var riverRuns, settleRuns atomic.Int64
	unique := river.UniqueOpts{ByArgs: true, ByPeriod: time.Second}
	client := s.runRiver(func(ctx context.Context, j *river.Job[email]) error {
		if riverRuns.Add(1) < 3 {
			next := &river.InsertOpts{UniqueOpts: unique, ScheduledAt: time.Now().Add(time.Second)}
			_, err := river.ClientFromContext[pgx.Tx](ctx).Insert(ctx, j.Args, next)
			assert.NoError(t, err)
		}
		return s.recordOnRiver(ctx, j)
	})
	_, err := client.Insert(t.Context(), email{N: 7}, &river.InsertOpts{UniqueOpts: unique})
	require.NoError(t, err)

	s.runSettle(func(ctx context.Context, e email, d *settle.Delivery) error {
		if settleRuns.Add(1) < 3 {
			_, err := sendEmail.Enqueue(ctx, s.queue, e, job.UniquePer("7", time.Second), job.Delay(time.Second))
			assert.NoError(t, err)
		}
		return s.recordOnSettle(ctx, e, d)
	})
	_, err = sendEmail.Enqueue(t.Context(), s.queue, email{N: 7}, job.UniquePer("7", time.Second))
	require.NoError(t, err)

	s.awaitCompleted("3")
	s.awaitEffects("7 7 7")
}

func TestRiver_UniqueJobIsSkippedAfterItCompleted(t *testing.T) {
	t.Parallel()
	s := newMailService(t)
	client := s.runRiver(s.recordOnRiver)
	s.runSettle(s.recordOnSettle)
	enqueue := func(n int, opts *river.InsertOpts, options ...job.Option) {
		result, err := client.Insert(t.Context(), email{N: n}, opts)
		require.NoError(t, err)
		id, err := sendEmail.Enqueue(t.Context(), s.queue, email{N: n}, options...)
		require.NoError(t, err)
		assert.Equal(t, result.UniqueSkippedAsDuplicate, id == "", "job %d", n)
	}
	const week = 7 * 24 * time.Hour
	weekly := func(n int, due time.Time) {
		opts := &river.InsertOpts{ScheduledAt: due, UniqueOpts: river.UniqueOpts{ByPeriod: week}}
		enqueue(n, opts, job.At(due), job.UniquePer("all", week))
	}
	byArgs := &river.InsertOpts{UniqueOpts: river.UniqueOpts{ByArgs: true}}
	monday := time.Date(2024, 1, 1, 0, 0, 0, 0, time.UTC)

	enqueue(1, byArgs, job.UniqueFor("1", 24*time.Hour))
	weekly(2, monday)
	s.awaitCompleted("2")
	enqueue(1, byArgs, job.UniqueFor("1", 24*time.Hour))
	weekly(3, monday.Add(week-time.Microsecond))
	weekly(4, monday.Add(week))
	s.awaitCompleted("3")
	s.awaitEffects("1 2 4")
}

func TestRiver_ThreeReplicasRunAScheduleOnceAtStart(t *testing.T) {
	t.Parallel()
	s := newMailService(t)
	const century = 100 * 365 * 24 * time.Hour
	s.runSettle(s.recordOnSettle)
	var schedulers []*schedule.Scheduler
	for range 3 {
		entry := schedule.Entry{Name: "digest", When: schedule.Every(century), To: s.queue, Message: sendEmail.Periodic(nil), RunOnStart: true}
		schedulers = append(schedulers, s.runScheduler(entry))
	}
	for range 3 {
		build := func() (river.JobArgs, *river.InsertOpts) { return email{}, nil }
		s.runRiver(s.recordOnRiver, river.NewPeriodicJob(river.PeriodicInterval(century), build, &river.PeriodicJobOpts{RunOnStart: true}))
	}

	s.awaitEffects("0")
	for _, scheduler := range schedulers {
		require.NoError(t, scheduler.Remove(t.Context(), "digest")) // waits for its publish
	}
	s.awaitCompleted("1")
}

func TestRiver_SlowCallPrecedesAShortTransaction(t *testing.T) {
	t.Parallel()
	s := newMailService(t)
	began := time.Now()
	callService := func(ctx context.Context) (returned time.Time) {
		deadline, _ := ctx.Deadline()
		assert.GreaterOrEqual(t, deadline.Sub(began), 5*time.Minute)
		assert.NoError(t, s.db.Pool().QueryRow(ctx, "SELECT clock_timestamp()").Scan(&returned))
		return returned
	}
	const write = "INSERT INTO effects SELECT $1::text, 1 WHERE transaction_timestamp() >= $2"

	client := s.runRiver(func(ctx context.Context, j *river.Job[email]) error {
		returned := callService(ctx)
		assert.NoError(t, pgx.BeginFunc(ctx, s.db.Pool(), func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, write, "river", returned); err != nil {
				return err
			}
			_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, j)
			return err
		}))
		return assert.AnError // a failure after the commit must not repeat the write
	})
	_, err := client.Insert(t.Context(), email{}, nil)
	require.NoError(t, err)

	s.runSettle(func(ctx context.Context, _ email, d *settle.Delivery) error {
		returned := callService(ctx)
		_, err := job.StepTx(ctx, s.db, "save", func(ctx context.Context, tx pgx.Tx) (struct{}, error) {
			_, err := tx.Exec(ctx, write, "settle", returned)
			return struct{}{}, err
		})
		if err == nil && d.Attempt == 1 {
			return assert.AnError
		}
		return err
	})
	_, err = sendEmail.Enqueue(t.Context(), s.queue, email{})
	require.NoError(t, err)

	s.awaitCompleted("1")
	s.awaitEffects("1")
}
