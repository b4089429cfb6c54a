package postgres

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// exhaust takes the only connection of a wrapped pool.
func exhaust(t *testing.T, db *DB) *pgxpool.Conn {
	held, err := db.Pool().Acquire(t.Context())
	require.NoError(t, err)
	t.Cleanup(held.Release)
	return held
}

func asLease(t *testing.T) context.Context {
	return new(admission.Line).As(t.Context(), admission.Call{Class: admission.Lease})
}

func TestWrap_RunsUrgentCallsOutsideAnExhaustedPool(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	address, _, _ := strings.Cut(services.URL(t, services.Postgres), "?")
	hooks := pgxpool.Options{
		AfterConnect: func(ctx context.Context, c *pgx.Conn) error {
			_, err := c.Exec(ctx, "SET app.connected = 'yes'")
			return err
		},
		PrepareConn: func(ctx context.Context, c *pgx.Conn) (bool, error) {
			_, err := c.Exec(ctx, "SET app.prepared = 'yes'")
			return true, err
		},
	}
	eachPoolConstructor(t, address+"?pool_max_conns=1&pool_min_conns=1", hooks, Options{}, func(t *testing.T, db *DB) {
		held := exhaust(t, db)
		ctx := asLease(t)
		const settings = "current_setting('app.connected') || current_setting('app.prepared')"
		var pid int
		var got string
		_, err := driver.QueryOne(ctx, db.db.DB, "SELECT pg_backend_pid(), "+settings, nil, &pid, &got)
		require.NoError(t, err)
		assert.Equal(t, "yesyes", got)
		_, err = db.db.DB.Exec(ctx, "SELECT "+settings)
		assert.NoError(t, err)
		assert.NoError(t, db.db.DB.Batch(ctx, []engine.Step{{SQL: "SELECT " + settings}}))

		require.EventuallyWithT(t, func(c *assert.CollectT) {
			var open int
			assert.NoError(c, held.QueryRow(ctx, "SELECT count(*) FROM pg_stat_activity WHERE pid = $1", pid).Scan(&open))
			assert.Zero(c, open)
		}, sqltest.Deadline, overflowAfter, "the additional connection is closed")
	})
}

// writerFunc is a log's destination.
type writerFunc func(line string)

func (f writerFunc) Write(line []byte) (int, error) {
	f(string(line))
	return len(line), nil
}

func TestWrap_WaitsForItsPoolAtTheConnectionLimit(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	owner := h.open(t, Options{})
	newQueue(t, owner, sqlq.Standard("jobs", "main"))
	pool, err := pgxpool.New(t.Context(), withParam(h.role(t, owner, "CONNECTION LIMIT 1"), "pool_max_conns", "1"))
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	var held *pgxpool.Conn
	var warning string
	db, err := Wrap(pool, Options{Logger: slog.New(slog.NewTextHandler(writerFunc(func(line string) {
		warning = line
		held.Release()
	}), nil))})
	require.NoError(t, err)
	defer db.Close()
	held = exhaust(t, db)

	_, err = db.db.DB.Exec(asLease(t), "SELECT 1")
	assert.NoError(t, err)
	assert.Contains(t, warning, "too many connections")
	assert.Contains(t, warning, "jobs can run twice")
}

func TestWrap_DoesNotWarnOfWorkersThatCanExhaustThePool(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	pool, err := pgxpool.New(t.Context(), withParam(db.Pool().Config().ConnString(), "pool_max_conns", "4"))
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	wrapped, err := Wrap(pool, Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, wrapped.Close()) })
	var notices atomic.Int64
	sqltest.Open(t, wrapped.Queue(q.Table()), settle.Registration{Workers: 4, Notify: func(settle.Notice) { notices.Add(1) }})
	assert.Zero(t, notices.Load())
}
