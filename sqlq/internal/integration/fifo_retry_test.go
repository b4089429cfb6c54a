package integration_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var (
	errDeclined = errors.New("declined")
	limited     = settle.Options{Workers: 2, MaxAttempts: 5, DeadLetter: "main.dead"}
)

func fifoTable(group string) sqlq.Table {
	table := sqlq.Standard("jobs", group)
	table.FIFO = true
	return table
}

// publishKeyed publishes messages of one key and type, in separate calls.
func publishKeyed(t *testing.T, q *engine.Queue, key, typ string, bodies ...string) {
	t.Helper()
	for _, body := range bodies {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: key, Type: typ, Body: []byte(body)}))
	}
}

// take returns the next n values of ch.
func take[T any](t *testing.T, ch <-chan T, n int) (all []T) {
	t.Helper()
	for range n {
		select {
		case v := <-ch:
			all = append(all, v)
		case <-time.After(sqltest.Deadline):
			require.FailNow(t, "too few values", "got %v, want %d", all, n)
		}
	}
	return all
}

// failingOnce returns a handler that reports each body, and ends its first call with fail.
func failingOnce(ran chan<- string, fail func() settle.Outcome) settle.Handler {
	var failed atomic.Bool
	return func(_ context.Context, d *settle.Delivery) settle.Outcome {
		ran <- string(d.Body)
		if !failed.Swap(true) {
			return fail()
		}
		return settle.Ack()
	}
}

func TestFIFO_DelayedRowStaysFirst(t *testing.T) {
	services.Extended(t)
	const delay = 50 * time.Millisecond
	step := job.Define[int]("step", job.Backoff(settle.Backoff{Base: delay, Min: delay}))
	retry := func() settle.Outcome { return settle.Retry(errDeclined) }
	retryAfter := func() settle.Outcome { return settle.RetryAfter(delay, errDeclined) }
	snooze := func() settle.Outcome { return settle.Snooze(delay) }
	panics := func() settle.Outcome { panic("bug") }
	snoozeNoTime := func() settle.Outcome { return settle.Snooze(0) }
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for _, c := range []struct {
			name         string
			typed, noKey bool
			fail         func() settle.Outcome
		}{
			{name: "typed retry", typed: true, fail: retry},
			{name: "typed delay", typed: true, fail: retryAfter},
			{name: "typed panic", typed: true, fail: panics},
			{name: "typed snooze", typed: true, fail: snooze},
			{name: "no key column", typed: true, noKey: true, fail: retry},
			{name: "raw panic", fail: panics},
			{name: "raw delay", fail: retryAfter},
			{name: "raw snooze", fail: snooze},
			{name: "snooze without a delay", fail: snoozeNoTime},
		} {
			t.Run(c.name, func(t *testing.T) {
				table := fifoTable(c.name)
				key := "account"
				if c.noKey {
					table.Key = ""
					key = ""
				}
				q := sqltest.Create(t, db, table)
				ran := make(chan string, 8)
				publishKeyed(t, q, key, step.Name(), "1", "2", "3")
				handler := failingOnce(ran, c.fail)
				if c.typed {
					router := job.NewRouter()
					inner := handler
					step.Handle(router, func(ctx context.Context, _ int, d *settle.Delivery) settle.Outcome { return inner(ctx, d) })
					handler = router.Handler()
				}
				sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, handler, limited) })
				assert.Equal(t, []string{"1", "1", "2", "3"}, take(t, ran, 4))
			})
		}
	})
}

func TestFIFO_PacedRetryStaysFirst(t *testing.T) {
	t.Parallel()
	q := sqltest.Create(t, open(t, sqltest.SQLite), fifoTable("main"))
	ran := make(chan string, 16)
	publishKeyed(t, q, "account", "", "1", "2")
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if string(d.Body) == "1" && d.Attempt < 8 {
				return settle.Retry(errDeclined)
			}
			ran <- string(d.Body)
			return settle.Ack()
		}, settle.Options{})
	})
	assert.Equal(t, []string{"1", "2"}, take(t, ran, 2))
}

func TestFIFO_TransactionalJobStaysFirst(t *testing.T) {
	t.Parallel()
	step := job.Define[int]("step", job.Backoff(settle.Backoff{Base: 50 * time.Millisecond}))
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			db, handleTx := openTx(t, kind)
			q := sqltest.Create(t, db, fifoTable("main"))
			ran := make(chan string, 8)
			publishKeyed(t, q, "account", step.Name(), "1", "2")
			router := job.NewTxRouter[engine.Execer]()
			job.WorkTx(router, step, func(_ context.Context, _ engine.Execer, n int, d *settle.Delivery) error {
				ran <- fmt.Sprint(n)
				switch {
				case n == 1 && d.Attempt == 1:
					return errDeclined
				case n == 1 && d.Attempt == 2:
					panic("bug")
				}
				return nil
			})
			sqltest.Serve(t, func(rt *settle.Runtime) {
				handleTx(rt, fifoTable("main"), router.Handler(), settle.Options{MaxAttempts: 5, DeadLetter: "main.dead", Timeout: 10 * time.Second})
			})
			assert.Equal(t, []string{"1", "1", "1", "2"}, take(t, ran, 4))
		})
	}
}

func TestFIFO_UnknownTypeStaysFirst(t *testing.T) {
	known := job.Define[string]("known")
	added := job.Define[string]("added")
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, fifoTable("main"))
		ran := make(chan string, 8)
		publishKeyed(t, q, "order", known.Name(), `"open"`)
		publishKeyed(t, q, "order", added.Name(), `"change-address"`)
		publishKeyed(t, q, "order", known.Name(), `"ship"`)
		serve := func(types ...*job.Type[string]) (stop func() error) {
			router := job.NewRouter()
			for _, typ := range types {
				typ.Work(router, func(_ context.Context, name string, _ *settle.Delivery) error {
					ran <- name
					return nil
				})
			}
			return sqltest.Serve(t, func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), limited) })
		}
		stop := serve(known)
		sqltest.Eventually(t, db, 1, "SELECT count(*) FROM jobs WHERE snoozes > 0 AND attempt = 1")
		require.NoError(t, stop())
		require.NoError(t, q.Reschedule(t.Context(), "2", 0))
		serve(known, added)
		assert.Equal(t, []string{"open", "change-address", "ship"}, take(t, ran, 3))
	})
}

func TestFIFO_WaitingRowIsDelayedAndCanBeChanged(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, fifoTable("main"))
		ctx := t.Context()
		publishKeyed(t, q, "account", "", "1", "2")
		c := sqltest.Open(t, q, settle.Registration{})
		// requireState checks how every reader reports row 1.
		requireState := func(state sqlq.State, status sqlq.JobState) sqlq.Info {
			t.Helper()
			info, err := q.Get(ctx, "1")
			require.NoError(t, err)
			require.Equal(t, state, info.State)
			depth, err := q.Depth(ctx, "")
			require.NoError(t, err)
			require.Equal(t, map[sqlq.State][]int{sqlq.StateDelayed: {1, 0}, sqlq.StateInFlight: {0, 1}}[state], []int{*depth.Delayed, *depth.InWork})
			counts, err := q.CountJobs(ctx, "")
			require.NoError(t, err)
			for _, count := range counts {
				require.Equal(t, map[sqlq.JobState]int{status: 1, sqlq.JobReady: 1}[count.State], count.N, count.State)
			}
			page, err := q.Jobs(ctx, sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: status}})
			require.NoError(t, err)
			require.Len(t, page.Jobs, 1)
			require.Equal(t, "1", page.Jobs[0].ID)
			return info
		}
		runNow := func() *settle.Delivery {
			t.Helper()
			sqltest.RequireNoDelivery(t, c, "the key waits")
			result, err := q.ChangeJobs(ctx, []string{"1"}, sqlq.JobChange{Action: sqlq.JobRunNow})
			require.NoError(t, err)
			require.Equal(t, 1, result.Done)
			ds := sqltest.Receive(t, c, 2)
			require.Equal(t, []string{"1"}, sqltest.Bodies(ds))
			requireState(sqlq.StateInFlight, sqlq.JobRunning)
			require.ErrorIs(t, q.Reschedule(ctx, "1", 0), sqlq.ErrInFlight)
			return ds[0]
		}

		settleAll(t, c, snooze(time.Hour), sqltest.Receive(t, c, 1)...)
		info := requireState(sqlq.StateDelayed, sqlq.JobScheduled)
		assert.Equal(t, []any{0, 1, ""}, []any{info.Attempts, info.Snoozes, info.Cause})

		settleAll(t, c, settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour, Cause: errDeclined}, runNow())
		info = requireState(sqlq.StateDelayed, sqlq.JobRetrying)
		assert.Equal(t, []any{1, "declined"}, []any{info.Attempts, info.Cause})
		assert.WithinDuration(t, time.Now().Add(time.Hour), info.Due, 10*time.Minute)
		assert.Zero(t, info.LeasedUntil)

		settleAll(t, c, snooze(time.Hour), runNow())
		assert.Equal(t, "declined", requireState(sqlq.StateDelayed, sqlq.JobRetrying).Cause, "a snooze keeps the last error")

		require.NoError(t, q.Cancel(ctx, "1"))
		assert.Equal(t, []string{"2"}, sqltest.Drain(t, c, 1))
	})
}

func TestFIFO_CancellingAWaitingRowFreesItsUniqueKey(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		table := fifoTable("main")
		table.Form = sqlq.Lease{For: time.Hour}
		q := sqltest.Create(t, db, table)
		m := settle.Message{Key: "account", Unique: settle.Unique{Key: "report"}}
		require.NoError(t, q.Publish(t.Context(), m))
		c := sqltest.Open(t, q, settle.Registration{})
		settleAll(t, c, sqltest.RetryAfter(time.Hour), sqltest.Receive(t, c, 1)...)
		require.NoError(t, q.Cancel(t.Context(), "1"))
		m.Body = []byte("next")
		require.NoError(t, q.Publish(t.Context(), m))
		assert.Equal(t, []string{"next"}, sqltest.Drain(t, c, 1))
	})
}

func TestFIFO_RowWithoutKeyIsDelayedByItsDueTime(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, fifoTable("main"))
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		settleAll(t, c, sqltest.RetryAfter(time.Hour), sqltest.Receive(t, c, 1)...)
		assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE locked_until IS NULL AND retry_after > created_at"))
	})
}

func TestFIFO_WaitingInPlaceRunsCustomStatements(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		const fence = " WHERE id = :id AND attempt = :attempt AND locked_until = :token"
		table := fifoTable("main")
		table.Statements.Retry = []string{"UPDATE jobs SET locked_until = NULL, unique_key = 'retried'" + fence}
		table.Statements.Release = []string{"UPDATE jobs SET attempt = attempt - 1, locked_until = NULL, unique_key = 'released'" + fence}
		q := sqltest.Create(t, db, table)
		publishKeyed(t, q, "account", "", "1", "2")
		c := sqltest.Open(t, q, settle.Registration{})
		for i, v := range []settle.Verdict{sqltest.RetryAfter(time.Hour), snooze(time.Hour)} {
			settleAll(t, c, v, sqltest.Receive(t, c, 1)...)
			info, err := q.GetUnique(t.Context(), []string{"retried", "released"}[i])
			require.NoError(t, err)
			assert.Equal(t, []any{"1", sqlq.StateDelayed, 1}, []any{info.ID, info.State, info.Attempts})
			require.NoError(t, q.Reschedule(t.Context(), "1", 0))
		}
	})
}
