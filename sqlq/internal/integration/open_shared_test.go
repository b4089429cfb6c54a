package integration_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// queryCounter counts and delays the queries of a pgx pool.
type queryCounter struct{ atomic.Int64 }

func (c *queryCounter) TraceQueryStart(ctx context.Context, _ *pgx.Conn, _ pgx.TraceQueryStartData) context.Context {
	c.Add(1)
	travel()
	return ctx
}

func (*queryCounter) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestOpen_ChecksTableOnceAndEachName(t *testing.T) {
	config, err := pgxpool.ParseConfig(sqltest.NewDatabase(t, sqltest.Postgres))
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		const queues = 30
		var sent queryCounter
		config.ConnConfig.Tracer = &sent
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		require.NoError(t, err)
		defer pool.Close()
		db, err := postgres.Wrap(pool, postgres.Options{})
		require.NoError(t, err)
		defer db.Close()
		sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "q0"))
		openAll := func() (rejected []string) {
			errs := make([]error, queues)
			var opening sync.WaitGroup
			for i := range queues {
				opening.Go(func() {
					name := fmt.Sprint("q", i)
					r := sqltest.Registration(settle.Registration{MaxAttempts: 3, MaxCrashes: 3, DeadLetter: name + ".dead"})
					var c settle.Consumer
					if c, errs[i] = db.Queue(sqlq.Jobs("jobs", name)).Open(t.Context(), r); errs[i] == nil {
						assert.NoError(t, c.Close(t.Context()))
					}
				})
				synctest.Wait() // q0 goes first
			}
			opening.Wait()
			for i, err := range errs {
				if err != nil {
					rejected = append(rejected, fmt.Sprint("q", i))
				}
			}
			return rejected
		}
		sent.Store(0)
		assert.Empty(t, openAll())
		t.Log(sent.Load(), "queries")
		assert.Less(t, sent.Load(), int64(5*queues))

		sqltest.Exec(t, db.Database(), "ALTER TABLE jobs ADD CHECK (queue <> 'q7.dead')")
		assert.Equal(t, []string{"q7"}, openAll())
	})
}
