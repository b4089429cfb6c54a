package app_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var (
	errBusy = errors.New("mail server busy")

	// risky has the name of a failure as its argument. Its retries come after the end of a test.
	risky = job.Define[string]("risky", job.Backoff(settle.Backoff{Base: time.Hour, Min: time.Hour, Max: time.Hour}))
)

func failAs(ctx context.Context, kind string, _ *settle.Delivery) error {
	switch kind {
	case "panic":
		panic("nil map")
	case "timeout":
		<-ctx.Done()
		return ctx.Err()
	case "permanent":
		return settle.Permanent(errBusy)
	}
	return errBusy
}

func failInTx[Tx any](ctx context.Context, _ Tx, kind string, d *settle.Delivery) error {
	return failAs(ctx, kind, d)
}

func retry(context.Context, *settle.Delivery) settle.Outcome {
	return settle.RetryAfter(time.Hour, errBusy)
}

// reports collects the calls of Config.OnFailure.
type reports chan app.Failure

func newReports() reports { return make(reports, 100) }

func (r reports) add(_ context.Context, f app.Failure) { r <- f }

func (r reports) next(t *testing.T) app.Failure {
	t.Helper()
	select {
	case f := <-r:
		return f
	case <-bounded(t).Done():
		require.FailNow(t, "no failure was reported")
		return app.Failure{}
	}
}

// expectEachFailure enqueues a job for each kind of failure, and checks its report.
func expectEachFailure(t *testing.T, to settle.Publisher, r reports) {
	provoke := func(kind string, options ...job.Option) app.Failure {
		_, err := risky.Enqueue(t.Context(), to, kind, options...)
		require.NoError(t, err)
		f := r.next(t)
		assert.Equal(t, `"`+kind+`"`, string(f.Delivery.Body))
		assert.Equal(t, kind == "permanent", f.DeadLettered, kind)
		assert.Equal(t, kind == "panic", f.Stack != nil, kind)
		return f
	}
	assert.ErrorIs(t, provoke("error").Err, errBusy)
	assert.ErrorIs(t, provoke("permanent").Err, errBusy)
	assert.ErrorIs(t, provoke("timeout", job.TimeLimit(time.Millisecond)).Err, context.DeadlineExceeded)
	panicked := provoke("panic")
	assert.ErrorContains(t, panicked.Err, "nil map")
	assert.Contains(t, string(panicked.Stack), "app_test.failAs")
}

func TestOnFailure_SeesEveryKindOfQueue(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.SQLite, func(t *testing.T) {
		r := newReports()
		db := openSQLite(t)
		a, _ := migrated(t, db, app.Config{OnFailure: r.add})
		risky.Work(a.Router, failAs)
		txRouter := job.NewTxRouter[*sql.Tx]()
		job.WorkTx(txRouter, risky, failInTx)
		box := inbox.New(db, inbox.Options{Consumer: "billing", Keep: time.Hour})
		require.NoError(t, a.Migrate(t.Context(), box.Migrations()))

		var broker settlemem.Broker
		queues := map[string]settle.Publisher{
			"Queue":     a.Queue("plain", 1),
			"QueueTx":   app.QueueTx(a, "tx", 1, sqlite.HandleTx, txRouter.Handler()),
			"Consume":   broker.Queue("plain"),
			"ConsumeTx": broker.Queue("tx"),
		}
		a.Consume(broker.Queue("plain"), 1, a.Router.Handler())
		app.ConsumeTx(a, broker.Queue("tx"), 1, box, txRouter.Handler())
		stop := start(t, a.Run)
		for name, queue := range queues {
			t.Run(name, func(t *testing.T) { expectEachFailure(t, queue, r) })
		}
		stop()
		assert.Empty(t, r, "each failure is reported once")
	})
	t.Run(sqltest.Postgres, func(t *testing.T) {
		r := newReports()
		db := openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres))
		a, _ := migrated(t, db, app.Config{OnFailure: r.add})
		txRouter := job.NewTxRouter[pgx.Tx]()
		job.WorkTx(txRouter, risky, failInTx)
		sqltest.Exec(t, db.Database(), "CREATE TABLE users (name text UNIQUE DEFERRABLE INITIALLY DEFERRED)")
		job.WorkTx(txRouter, greet, func(ctx context.Context, tx pgx.Tx, name string, _ *settle.Delivery) error {
			_, err := tx.Exec(ctx, "INSERT INTO users VALUES ($1), ($1)", name)
			return err
		})
		queue := app.QueueTx(a, "tx", 1, postgres.HandleTx, txRouter.Handler())
		start(t, a.Run)
		expectEachFailure(t, queue, r)

		_, err := greet.Enqueue(t.Context(), queue, "ann")
		require.NoError(t, err)
		assert.ErrorContains(t, r.next(t).Err, "users_name_key", "a failed commit")
	})
}

func TestOnFailure_ReportsOnlyFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReports()
		orders := new(settlemem.Broker).Queue("orders")
		a := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet, OnFailure: r.add})
		a.Consume(orders, 8, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			switch d.ID {
			case "snooze":
				return settle.Snooze(time.Hour)
			case "drop":
				return settle.Drop(errBusy)
			case "no cause":
				return settle.RetryAfter(time.Hour, nil)
			case "cancelled":
				<-ctx.Done()
				return settle.Retry(ctx.Err())
			case "panics when cancelled":
				<-ctx.Done()
				panic("closed channel")
			}
			return settle.Ack()
		})
		for _, id := range []string{"ack", "snooze", "drop", "no cause", "cancelled", "panics when cancelled"} {
			require.NoError(t, orders.Publish(t.Context(), settle.Message{ID: id}))
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NoError(t, a.Run(ctx))
		require.Len(t, r, 2)
		assert.ErrorContains(t, (<-r).Err, "without an error")
		assert.ErrorContains(t, (<-r).Err, "closed channel")
	})
}

func TestOnFailure_SeesAHandlerThatHangsUntilTheShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReports()
		orders := new(settlemem.Broker).Queue("orders")
		a := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet, OnFailure: r.add})
		a.Consume(orders, 1, func(context.Context, *settle.Delivery) settle.Outcome {
			<-t.Context().Done()
			return settle.Ack()
		})
		require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		require.ErrorAs(t, a.Run(ctx), new(*settle.DrainError))
		require.Len(t, r, 1)
		assert.ErrorIs(t, (<-r).Err, settle.ErrTimeout)
	})
}

// tracer is an observer that adds itself to the context of each handler. It is also a Telemetry.
type tracer struct{ settled atomic.Int32 }

func (o *tracer) Observe(rt *settle.Runtime)              { rt.Observe(o) }
func (*tracer) Publishing() []settle.PublishMiddleware    { return nil }
func (*tracer) Noticed(settle.Notice)                     {}
func (o *tracer) Settled(context.Context, settle.Settled) { o.settled.Add(1) }

func (o *tracer) Received(ctx context.Context, _ *settle.Delivery) context.Context {
	return context.WithValue(ctx, o, true)
}

func TestOnFailure_WorksAlongsideOtherObservers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var telemetry, field, added tracer
		all := []*tracer{&telemetry, &field, &added}
		var calls atomic.Int32
		a := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet, Telemetry: &telemetry, OnFailure: func(ctx context.Context, _ app.Failure) {
			calls.Add(1)
			assert.NoError(t, ctx.Err())
			for _, o := range all {
				assert.NotNil(t, ctx.Value(o))
			}
		}})
		a.Runtime.Observer = &field
		a.Runtime.Observe(&added)
		orders := new(settlemem.Broker).Queue("orders")
		a.Consume(orders, 1, retry)
		require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
		stop := start(t, a.Run)
		synctest.Wait()
		stop()
		assert.EqualValues(t, 1, calls.Load())
		for _, o := range all {
			assert.EqualValues(t, 1, o.settled.Load())
		}
	})
}

func TestFailureLog_IsThrottledPerJobType(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logLines
		orders := new(settlemem.Broker).Queue("orders")
		a := app.NewWithoutDB(app.Config{Logger: log.logger()})
		a.Consume(orders, 1, retry, app.With(settle.Options{Prefetch: 200})) // the queue holds its delays in memory
		start(t, a.Run)
		for i := range 50 {
			undefined := fmt.Sprint("event-", i)
			require.NoError(t, orders.Publish(t.Context(), settle.Message{Type: "greet"}, settle.Message{Type: "report"}, settle.Message{Type: undefined}))
		}
		synctest.Wait()
		assert.Len(t, log.with("attempt failed"), 3)
		for _, name := range []string{"greet", "report", "event-"} {
			assert.Len(t, log.with("type="+name), 1)
		}

		time.Sleep(time.Minute) // on the fake clock
		require.NoError(t, orders.Publish(t.Context(), settle.Message{ID: "7", Type: "greet"}))
		synctest.Wait()
		require.Len(t, log.with("id=7 "), 1)
		assert.Regexp(t, `level=INFO msg="attempt failed" source=.*orders.* id=7 attempt=1 type=greet error="mail server busy" retry_in=1h0m0s total_failures=51`, log.with("id=7 ")[0])
	})
}

func TestFailureLog_OmitsWhatTheRuntimeWarnsOf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logLines
		orders := new(settlemem.Broker).Queue("orders")
		a := app.NewWithoutDB(app.Config{Logger: log.logger()})
		risky.Work(a.Router, failAs)
		a.Consume(orders, 1, a.Router.Handler())
		_, err := risky.EnqueueMany(t.Context(), orders, []string{"panic", "permanent"})
		require.NoError(t, err)
		stop := start(t, a.Run)
		synctest.Wait()
		stop()
		assert.Len(t, log.with("nil map"), 1)
		assert.Len(t, log.with("mail server busy"), 1)
	})
}

func TestFailureLog_IsOffWithoutTheApp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logLines
		orders := new(settlemem.Broker).Queue("orders")
		rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
		rt.Handle(orders, retry, settle.JobOptions(1, "orders.dead"))
		require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
		stop := start(t, rt.Run)
		synctest.Wait()
		stop()
		require.Len(t, log.with("mail server busy"), 1)
		assert.Contains(t, log.with("mail server busy")[0], "level=DEBUG")
	})
}
