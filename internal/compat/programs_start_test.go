package compat

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

const (
	roundTrip       = 10 * time.Millisecond
	distantPoolSize = 8
)

// distance is a pgx tracer that delays each query and batch by a round trip.
type distance struct{}

func (distance) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	ctxtime.Sleep(ctx, roundTrip)
	return ctx
}

func (distance) TraceBatchStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceBatchStartData) context.Context {
	ctxtime.Sleep(ctx, roundTrip)
	return ctx
}

func (distance) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData)     {}
func (distance) TraceBatchQuery(context.Context, *pgx.Conn, pgx.TraceBatchQueryData) {}
func (distance) TraceBatchEnd(context.Context, *pgx.Conn, pgx.TraceBatchEndData)     {}

// distantApp returns an app with 20 queues on the application's pool of a distant database.
func distantApp(t *testing.T) (*app.App[*postgres.Queue], *postgres.DB, *pgxpool.Pool) {
	db, pool := wrapPool(t, sqltest.NewDatabase(t, sqltest.Postgres), func(c *pgxpool.Config) {
		c.MaxConns = distantPoolSize
		c.ConnConfig.Tracer = distance{}
	})
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	require.NoError(t, a.Migrate(t.Context()))
	for i := range 20 {
		a.Queue(fmt.Sprint("q", i), distantPoolSize)
	}
	return a, db, pool
}

func TestStart_FitsAShortStartTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _, _ := distantApp(t)
		a.Runtime.StartTimeout = time.Second // the whole pool opens the queues in half of that
		defer start(t, a.Run)()
		time.Sleep(5 * time.Second)
		assert.NoError(t, a.Runtime.Ready())
	})
}

// A scheduler that cannot start stops the runtime.
func TestStart_OpensASchedulerBeforeHandlersFillThePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, db, pool := distantApp(t)
		schedulers := []*schedule.Scheduler{{DB: db, Table: "reports"}, {DB: db, Table: "reminders"}}
		for _, s := range schedulers {
			require.NoError(t, s.CreateTable(t.Context()))
			a.Runtime.Add(s)
		}
		finish := make(chan struct{})
		task.Work(a.Router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
			time.Sleep(40 * roundTrip)
			return pool.AcquireFunc(ctx, func(*pgxpool.Conn) error {
				<-finish
				return nil
			})
		})
		_, err := task.EnqueueMany(t.Context(), a.EnqueueOnly("q0"), make([]string, distantPoolSize))
		require.NoError(t, err)
		defer start(t, a.Run)()
		defer close(finish)
		time.Sleep(5 * time.Second)

		require.EqualValues(t, distantPoolSize, pool.Stat().AcquiredConns())
		states := make(map[string]settle.State)
		for _, s := range a.Runtime.Services() {
			states[s.Source] = s.State
		}
		for _, s := range append(schedulers, a.Scheduler) {
			assert.Equal(t, settle.StateOpen, states[s.Name()], s.Name())
		}
	})
}
