package postgres

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
)

// A hook that fetches credentials fails with its own errors, which no driver recognizes.
func TestPoolHook_TemporaryFailureIsRetried(t *testing.T) {
	t.Parallel()
	throttled := errors.New("reading the password: AccessLimitExceeded")
	var failures atomic.Int32
	config, err := pgxpool.ParseConfig(sqltest.NewDatabase(t, sqltest.Postgres))
	require.NoError(t, err)
	config.PrepareConn = func(context.Context, *pgx.Conn) (bool, error) {
		if failures.Add(-1) >= 0 {
			return true, throttled
		}
		return true, nil
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	defer db.Close()
	q := db.Queue(sqlq.Jobs("jobs", "main"))
	limits := control.New(db, control.Options{Logger: sqltest.Quiet})
	batches := batch.New(q, batch.Options{Logger: sqltest.Quiet})
	require.NoError(t, errors.Join(q.CreateTable(t.Context()), limits.CreateTable(t.Context()), batches.CreateTable(t.Context())))

	failures.Store(2)
	assert.NoError(t, limits.SetDefaultLimit(t.Context(), "jobs/main", control.Limit{Rate: 1}))
	failures.Store(0)

	sqltest.AllowFallbacks(t)
	router := job.NewRouter()
	tenantJob.Handle(router, func(ctx context.Context, _ string, _ *settle.Delivery) settle.Outcome {
		_, err := job.Step(ctx, "charge", func(context.Context) (bool, error) {
			failures.Store(4)
			return true, nil
		})
		assert.NoError(t, err, "storing a step")
		failures.Store(4)
		_, err = batches.Create(ctx)
		assert.NoError(t, err, "creating a batch")
		failures.Store(0)
		return settle.Ack()
	})
	_, err = tenantJob.Enqueue(t.Context(), q, "")
	require.NoError(t, err)
	handled, done := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer done()
	handler := router.Handler()
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			defer done()
			return handler(ctx, d)
		}, settle.Options{})
	})
	<-handled.Done()
	assert.ErrorIs(t, handled.Err(), context.Canceled, "the job did not end")
	assert.NoError(t, stop())
}
