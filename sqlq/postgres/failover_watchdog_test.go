package postgres

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// twoHosts returns a DSN whose hosts are two proxies of one server.
func twoHosts(t *testing.T) (dsn string, first, second *faults.Line) {
	h := newHome(t, services.Postgres)
	first = faults.Proxy(t, h.url)
	second = faults.Proxy(t, h.url)
	return strings.Replace(first.URL(), first.Addr(), first.Addr()+","+second.Addr(), 1), first, second
}

// Neither the calls nor the connects have a timeout that could end their wait.
func TestWatchdog_LeavesFrozenHostAndReturns(t *testing.T) {
	t.Parallel()
	dsn, first, second := twoHosts(t)
	db := openURL(t, dsn+"&connect_timeout=3600", Options{Logger: sqltest.Quiet})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	require.NoError(t, db.Pool().Ping(t.Context()))
	works := func() bool {
		return db.Pool().Ping(t.Context()) == nil && q.Publish(t.Context(), settle.Message{Body: []byte("a")}) == nil
	}
	first.Blackhole()
	defer first.Restore()
	require.Eventually(t, works, deadline, 50*time.Millisecond)

	first.Restore()
	second.Refuse()
	second.Sever()
	require.Eventually(t, works, deadline, 50*time.Millisecond)
}

func TestWatchdog_KeepsWaitingConnections(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(first, second *faults.Line){
		"slow query":                     func(_, _ *faults.Line) {},
		"slow query behind a full proxy": func(first, _ *faults.Line) { first.Refuse() },
		"pause without another primary": func(first, second *faults.Line) {
			first.Blackhole()
			second.Refuse()
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "slow query" {
				services.Extended(t)
			}
			t.Parallel()
			dsn, first, second := twoHosts(t)
			db := openURL(t, dsn, Options{})
			db.watchdog.close() // the test runs its checks
			c, err := db.Pool().Acquire(t.Context())
			require.NoError(t, err)
			defer c.Release()
			fault(first, second)
			unread := c.Conn().PgConn().Exec(context.Background(), "SELECT 1")
			for range 3 {
				db.watchdog.check(t.Context())
			}
			first.Restore()
			assert.NoError(t, unread.Close())
		})
	}
}

// A hook that requires a tenant could otherwise panic, or discard every idle connection.
func TestTimeout_PassesTheCallersValuesToPoolHooks(t *testing.T) {
	t.Parallel()
	type tenantKey struct{}
	config, err := pgxpool.ParseConfig(newHome(t, services.Postgres).url)
	require.NoError(t, err)
	config.PrepareConn = func(ctx context.Context, _ *pgx.Conn) (bool, error) {
		return assert.Equal(t, "eu", ctx.Value(tenantKey{})), nil
	}
	ctx := context.WithValue(t.Context(), tenantKey{}, "eu")
	pool, err := pgxpool.NewWithConfig(ctx, config)
	require.NoError(t, err)
	defer pool.Close()
	require.NoError(t, pool.Ping(ctx))
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	defer db.Close() // waits for the pings

	ctx, cancel := context.WithTimeout(ctx, 0)
	defer cancel()
	_, err = db.Database().DB.Exec(ctx, "SELECT 1")
	assert.ErrorIs(t, err, context.DeadlineExceeded)
}

func TestNotify_ListensOnSecondHostIfFirstIsFrozen(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	dsn, first, _ := twoHosts(t)
	first.Blackhole()
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{Notify: true})
	require.NoError(t, err)
	defer db.Close()
	db.notifier.Listen("", "jobs")
	require.Eventually(t, db.notifier.Hears, deadline, 50*time.Millisecond)
}
