package compat

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// The tests in programs_*_test.go are programs that also pass at 51f87df.

func TestWait_ReturnsWithItsContextIfThePoolIsBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool, err := sql.Open("sqlite", "file:"+sqltest.NewDatabase(t, sqltest.SQLite)+"?_pragma=journal_mode(WAL)&_pragma=busy_timeout(5000)")
		require.NoError(t, err)
		defer pool.Close()
		pool.SetMaxOpenConns(1)
		db, err := sqlite.Wrap(pool, sqlite.Options{})
		require.NoError(t, err)
		defer db.Close()
		queue := db.Queue(sqlq.Jobs("jobs", "main"))
		require.NoError(t, queue.CreateTable(t.Context()))
		id, err := task.Enqueue(t.Context(), queue, "waits")
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		deadline, _ := ctx.Deadline()
		var waiters sync.WaitGroup
		for range 3 {
			waiters.Go(func() {
				_, err := job.Wait[struct{}](ctx, queue, id)
				assert.ErrorIs(t, err, job.ErrNotFinished)
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				assert.Zero(t, time.Since(deadline), "on the fake clock")
			})
		}
		synctest.Wait()
		conn, err := pool.Conn(t.Context())
		require.NoError(t, err)
		waiters.Wait()
		assert.NoError(t, conn.Close())
	})
}

// wrapperError allows a nil receiver only in its Error method.
type wrapperError struct{ cause error }

func (*wrapperError) Error() string   { return "request failed" }
func (e *wrapperError) Unwrap() error { return e.cause }

// asError has an As method that accepts only one type of target.
type asError struct{ error }

func (e asError) As(target any) bool {
	*target.(*error) = e.error
	return true
}

func TestApp_SurvivesErrorsWhoseMethodsPanic(t *testing.T) {
	for name, cause := range map[string]error{"Unwrap": (*wrapperError)(nil), "As": asError{errors.New("failed")}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
				require.NoError(t, err)
				defer db.Close()
				a := app.New(db, app.Config{Logger: sqltest.Quiet})
				require.NoError(t, a.Migrate(t.Context()))
				task.Handle(a.Router, func(_ context.Context, _ string, d *settle.Delivery) settle.Outcome {
					if d.Attempt == 1 {
						return settle.Retry(cause)
					}
					return settle.Ack()
				})
				queue := a.Queue("main", 1)
				id, err := task.Enqueue(t.Context(), queue, "fails once")
				require.NoError(t, err)
				defer start(t, a.Run)()
				_, err = job.Wait[struct{}](t.Context(), queue, id)
				assert.NoError(t, err)
			})
		})
	}
}
