package faults

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"testing"
	"time"

	_ "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	_ "github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// stuck outlasts every test, so a request that ends has not waited for it.
var stuck = Slowness{Delay: time.Hour}

// onServers runs a test with a proxy for each server, and a pool that connects through it.
func onServers(t *testing.T, servers []services.Service, test func(*testing.T, *Database, *sql.DB)) {
	for _, server := range servers {
		t.Run(string(server), func(t *testing.T) {
			t.Parallel()
			d := ProxyDatabase(t, services.URL(t, server))
			driver := "mysql"
			if server == services.Postgres {
				driver = "pgx"
			}
			pool, err := sql.Open(driver, d.URL())
			require.NoError(t, err)
			t.Cleanup(func() { pool.Close() })
			test(t, d, pool)
		})
	}
}

var (
	mysqlServers = []services.Service{services.MySQL, services.MariaDB}
	allServers   = []services.Service{services.Postgres, services.MySQL, services.MariaDB}
)

func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(30*time.Second))
	t.Cleanup(cancel)
	return ctx
}

func awaitStatements(t *testing.T, d *Database, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return d.Load().Statements == n }, services.Patience(30*time.Second), time.Millisecond)
}

func connectPostgres(t *testing.T, d *Database) *pgx.Conn {
	c, err := pgx.Connect(patient(t), d.URL())
	require.NoError(t, err)
	t.Cleanup(func() { c.Close(context.Background()) })
	return c
}

func TestSlow_DelaysStatementsButNoLogin(t *testing.T) {
	onServers(t, allServers, func(t *testing.T, d *Database, pool *sql.DB) {
		ctx := patient(t)
		d.Slow(stuck)
		const sessions = 3
		var queries sync.WaitGroup
		for range sessions {
			c, err := pool.Conn(ctx)
			require.NoError(t, err)
			defer c.Close()
			_, err = c.ExecContext(ctx, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
			require.NoError(t, err)
			prepared, err := c.PrepareContext(ctx, "SELECT 7")
			require.NoError(t, err)
			defer prepared.Close()
			queries.Go(func() {
				var got int
				assert.NoError(t, prepared.QueryRowContext(ctx).Scan(&got))
				assert.Equal(t, 7, got)
			})
		}
		awaitStatements(t, d, sessions)
		d.Restore()
		queries.Wait()
		require.NoError(t, pool.PingContext(ctx))
		assert.Equal(t, Load{Statements: sessions, MostAtOnce: sessions, Logins: sessions}, d.Load())
	})
}

func TestSlow_DelaysSessionSetUpOnRequest(t *testing.T) {
	d := ProxyDatabase(t, services.URL(t, services.Postgres))
	d.Slow(Slowness{Delay: time.Millisecond, SessionSetUp: true})
	_, err := connectPostgres(t, d).Exec(patient(t), "SET jit = off")
	require.NoError(t, err)
	assert.Equal(t, Load{Statements: 1, MostAtOnce: 1, Logins: 1}, d.Load())
}

func TestSlow_SharesTheCapacityBetweenConnections(t *testing.T) {
	onServers(t, allServers, func(t *testing.T, d *Database, pool *sql.DB) {
		ctx := patient(t)
		d.Slow(Slowness{PerSecond: 10})
		start := time.Now()
		var queries sync.WaitGroup
		for range 5 {
			queries.Go(func() {
				_, err := pool.ExecContext(ctx, "SELECT 1")
				assert.NoError(t, err)
			})
		}
		queries.Wait()
		assert.GreaterOrEqual(t, time.Since(start), 500*time.Millisecond)
	})
}

func TestSlow_DelaysAPipelineOnce(t *testing.T) {
	d := ProxyDatabase(t, services.URL(t, services.Postgres))
	c := connectPostgres(t, d)
	var b pgx.Batch
	for range 3 {
		b.Queue("SELECT length($1::bytea)", make([]byte, 100<<10)) // many reads
	}
	d.Slow(Slowness{Delay: 100 * time.Millisecond})
	start := time.Now()
	require.NoError(t, c.SendBatch(patient(t), &b).Close())
	assert.GreaterOrEqual(t, time.Since(start), 100*time.Millisecond)
	assert.Equal(t, Load{Statements: 1, MostAtOnce: 1}, d.Load())
}

func TestSlow_CancelRequestFailsOnlyItsStatement(t *testing.T) {
	ctx := patient(t)
	d := ProxyDatabase(t, services.URL(t, services.Postgres))
	target := connectPostgres(t, d)
	bystander := connectPostgres(t, d)
	_, err := target.Exec(ctx, "CREATE TEMPORARY TABLE effects (n integer)")
	require.NoError(t, err)
	d.Slow(stuck)
	inserted := make(chan error, 1)
	go func() {
		_, err := target.Exec(ctx, "INSERT INTO effects VALUES ($1)", 1)
		inserted <- err
	}()
	pinged := make(chan error, 1)
	go func() { pinged <- bystander.Ping(ctx) }()
	awaitStatements(t, d, 2)

	require.NoError(t, target.PgConn().CancelRequest(ctx))
	var failure *pgconn.PgError
	require.ErrorAs(t, <-inserted, &failure)
	assert.Equal(t, "57014", failure.Code)
	d.Restore()
	assert.NoError(t, <-pinged)
	var effects int
	require.NoError(t, target.QueryRow(ctx, "SELECT count(*) FROM effects").Scan(&effects))
	assert.Zero(t, effects)
	assert.Equal(t, Load{Statements: 2, MostAtOnce: 2, Cancels: 1}, d.Load())
}

func TestSlow_KillEndsAWaitingStatement(t *testing.T) {
	onServers(t, mysqlServers, func(t *testing.T, d *Database, pool *sql.DB) {
		ctx := patient(t)
		target, err := pool.Conn(ctx)
		require.NoError(t, err)
		defer target.Close()
		var id int64
		require.NoError(t, target.QueryRowContext(ctx, "SELECT CONNECTION_ID()").Scan(&id))
		d.Slow(stuck)
		pinged := make(chan error, 1)
		go func() { pinged <- target.PingContext(ctx) }()
		awaitStatements(t, d, 1)

		_, err = pool.ExecContext(ctx, fmt.Sprint("KILL CONNECTION ", id))
		require.NoError(t, err)
		require.Error(t, <-pinged)
		require.NoError(t, ctx.Err())
		assert.Equal(t, Load{Statements: 1, MostAtOnce: 1, Cancels: 1, Logins: 1}, d.Load())
	})
}

func TestListenDatabase_RejectsOtherServers(t *testing.T) {
	_, err := ListenDatabase("amqp://127.0.0.1:5672/")
	require.ErrorContains(t, err, "neither a postgres:// URL nor a MySQL DSN")
}
