package job_test

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// A job that has stored what it read cannot see a later change, so that change needs its own job.
func startedStepsDoNotAbsorbAChange(t *testing.T, s *shop) {
	work := func(ctx context.Context, _ *settle.Delivery) error {
		return errors.Join(errOf(job.Step(ctx, "read", constant(1))), job.Sleep(ctx, "pause", time.Hour))
	}
	key := job.UniqueWhileWaiting("changed")
	stop := s.start(t, false)
	sleeping := s.submit(t, work, key)
	s.await(t, sleeping, func(i sqlq.Info) bool { return i.Snoozes == 1 })
	stop()
	assert.Equal(t, sleeping, s.submit(t, work, job.Unique("changed")))
	next := s.submit(t, work, key)
	assert.NotEqual(t, sleeping, next)
	assert.Equal(t, next, s.submit(t, work, key), "a job without steps is still waiting")
}

func stepsSurviveADeadLetterTable(t *testing.T, s *shop) {
	require.NoError(t, engine.NewQueue(s.Database(), sqlq.Jobs("jobs_dead", "default")).CreateTable(t.Context()))
	s.deadLetter = "table:jobs_dead"
	defer func() { s.deadLetter = "" }()
	keys := make(chan string, 2)
	s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
		if _, err := job.StepTx(ctx, s.DB, "book", book(60, nil)); err != nil {
			return err
		}
		return errOf(job.Step(ctx, "charge", func(ctx context.Context) (int, error) {
			keys <- job.IdempotencyKey(ctx)
			return 0, settle.Permanent(errors.New("declined"))
		}))
	})
	s.start(t, false)
	sqltest.Eventually(t, s.Database(), 1, "SELECT count(*) FROM jobs_dead")
	result, err := deadletter.Redrive(t.Context(), s.queue.DeadLetters(s.deadLetter), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 1, result.Done)
	assert.Equal(t, <-keys, <-keys)
	assert.Equal(t, 1, s.booked(t, 60))
}

func TestWait_ReportsADroppedJob(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.SQLite, sqlq.Jobs("jobs", "default"))}
	id := s.submit(t, nil)
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(s.queue, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Drop(errors.New("obsolete")) }, shopOptions)
	defer runUntilStopped(t, rt)()
	var end *job.EndedError
	require.ErrorAs(t, errOf(wait[struct{}](t, s, id)), &end)
	assert.Equal(t, job.EndedError{State: sqlq.FinalDropped, Cause: "obsolete"}, *end)
}

func runUntilStopped(t *testing.T, rt *settle.Runtime) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, rt.Run(ctx)) })
	return func() {
		cancel()
		running.Wait()
	}
}

func TestSleep_KeepsItsPositionInAFIFOQueue(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			table := sqlq.Jobs("jobs", "default")
			table.FIFO = true
			table.Priority = ""
			s := &shop{database: openTable(t, kind, table)}
			const pause = 200 * time.Millisecond
			var woke atomic.Bool
			s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
				began, err := job.Step(ctx, "began", constant(time.Now()))
				if err = errors.Join(err, job.Sleep(ctx, "pause", pause)); err == nil {
					assert.GreaterOrEqual(t, time.Since(began), pause)
					assert.Equal(t, 1, d.Attempt)
					woke.Store(true)
				}
				return err
			}, job.Key("k"))
			second := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error { return job.SetResult(ctx, woke.Load()) }, job.Key("k"))
			s.start(t, false)
			waited, err := wait[bool](t, s, second)
			require.NoError(t, err)
			assert.True(t, waited)
		})
	}
}

func TestWait_DoesNotTakeAConsumedDeadLetterForASuccess(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.SQLite, sqlq.Jobs("jobs", "default"))}
	id := s.submit(t, func(context.Context, *settle.Delivery) error { return settle.Permanent(errors.New("declined")) })
	s.start(t, false)
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(s.queue.WithQueue("default.dead"), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	defer runUntilStopped(t, rt)()
	s.await(t, id, func(i sqlq.Info) bool { return !i.Processed.IsZero() })
	err := errOf(wait[struct{}](t, s, id))
	assert.ErrorIs(t, err, sqlq.ErrNotFound)
	assert.ErrorContains(t, err, `"default.dead"`)
}

func TestDebounce_LetsAJobWithStepsFinishFirst(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		for _, ordering := range []string{"unordered", "FIFO", "FIFO after an earlier release"} {
			t.Run(kind+" "+ordering, func(t *testing.T) {
				t.Parallel()
				table := sqlq.Jobs("jobs", "default")
				table.Priority = ""
				table.FIFO = ordering != "unordered"
				s := &shop{database: openTable(t, kind, table)}
				options := []job.Option{job.Debounce("k", 0), job.Key("k")}
				var duplicated, released atomic.Bool
				first := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
					if _, err := job.Step(ctx, "reserve", constant(1)); err != nil || !duplicated.Load() {
						return errors.Join(err, job.Snooze(100*time.Millisecond))
					}
					err := job.Sleep(ctx, "hold", 500*time.Millisecond)
					released.Store(err == nil)
					return err
				}, options...)
				stop := s.start(t, false)
				s.await(t, first, func(i sqlq.Info) bool { return i.Snoozes > 0 })
				stop()
				work := func(ctx context.Context, _ *settle.Delivery) error { return job.SetResult(ctx, released.Load()) }
				second := s.submit(t, work, options...)
				require.NotEqual(t, first, second)
				require.Equal(t, second, s.submit(t, work, options...), "a job without steps is replaced")
				if ordering == "FIFO after an earlier release" { // its snooze moved the row behind later ones
					later := s.Database().Dialect.Later(engine.Column{Digits: 6}, "1000000")
					later = strings.Replace(later, ":now", strconv.FormatInt(time.Now().UnixMicro(), 10), 1) // SQLite has no clock of its own
					sqltest.Exec(t, s.Database(), "UPDATE jobs SET locked_until = NULL, retry_after = "+later+" WHERE id = "+first)
				}
				duplicated.Store(true)
				s.start(t, false)
				require.NoError(t, errOf(wait[struct{}](t, s, first)))
				waited, err := wait[bool](t, s, second)
				require.NoError(t, err)
				assert.True(t, waited)
			})
		}
	}
}
