package replicas

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file tests one process whose account has few connections. It runs on the fake clock.

const (
	smallLimit = 22
	// fixedSize is that of a wrapped pool.
	fixedSize = 14
)

// process is one program with the same API on each database.
type process struct {
	*service
	db   job.DB[*sql.Tx]
	pool *sql.DB // the application's
	// work runs n jobs of the type welcome, and returns when all have succeeded.
	work func(workers, n int, handler func(context.Context, *settle.Delivery) error)

	mu       sync.Mutex // guards warnings
	warnings []string   // of pools that cannot grow
}

// Write receives one record of the log.
func (p *process) Write(record []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if line := string(record); strings.Contains(line, "cannot grow") {
		p.warnings = append(p.warnings, line)
	}
	return len(record), nil
}

func (p *process) warned() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.warnings
}

// eachProcess runs a test on each server, with default pools or with a wrapped pool.
func eachProcess(t *testing.T, limit int, wrapped bool, test func(*testing.T, *process)) {
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			synctest.Test(t, func(t *testing.T) {
				p := &process{service: newDirectService(t, kind, limit)}
				logger := slog.New(slog.NewTextHandler(p, nil))
				if kind == sqltest.Postgres {
					p.openPostgres(wrapped, postgres.Options{Logger: logger})
				} else {
					p.openMySQL(wrapped, mysql.Options{Logger: logger})
				}
				test(t, p)
			})
		})
	}
}

func (p *process) openPostgres(wrapped bool, o postgres.Options) {
	open := func() (*postgres.DB, error) { return postgres.Open(p.dsn, o) }
	if wrapped {
		config, err := pgxpool.ParseConfig(p.dsn)
		require.NoError(p.t, err)
		config.MaxConns = fixedSize
		pool, err := pgxpool.NewWithConfig(context.Background(), config)
		require.NoError(p.t, err)
		p.t.Cleanup(pool.Close)
		open = func() (*postgres.DB, error) { return postgres.Wrap(pool, o) }
	}
	db, err := open()
	require.NoError(p.t, err)
	p.t.Cleanup(func() { assert.NoError(p.t, db.Close()) })
	p.db, p.pool = db.WithSQLTx(), db.SQL()
	setWork(p, db)
}

func (p *process) openMySQL(wrapped bool, o mysql.Options) {
	open := func() (*mysql.DB, error) { return mysql.Open(p.dsn, o) }
	if wrapped {
		pool, err := sql.Open("mysql", p.dsn)
		require.NoError(p.t, err)
		pool.SetMaxOpenConns(fixedSize)
		pool.SetMaxIdleConns(fixedSize)
		p.t.Cleanup(func() { assert.NoError(p.t, pool.Close()) })
		open = func() (*mysql.DB, error) { return mysql.Wrap(pool, o) }
	}
	db, err := open()
	require.NoError(p.t, err)
	p.t.Cleanup(func() { assert.NoError(p.t, db.Close()) })
	p.db, p.pool = db, db.SQL()
	setWork(p, db)
}

func setWork[Q app.Queue](p *process, db app.DB[Q]) {
	p.work = func(workers, n int, handler func(context.Context, *settle.Delivery) error) {
		a := app.New(db, app.Config{Logger: silent})
		queue := a.Queue("emails", workers)
		welcome.Work(a.Router, func(ctx context.Context, _ int, d *settle.Delivery) error {
			err := handler(ctx, d)
			if assert.NoError(p.t, err) {
				p.handled.Add(1)
			}
			return err
		})
		require.NoError(p.t, a.Migrate(p.t.Context()))
		for i := range n {
			_, err := welcome.Enqueue(p.t.Context(), queue, i)
			require.NoError(p.t, err)
		}
		var running sync.WaitGroup
		p.t.Cleanup(running.Wait)
		running.Go(func() { assert.NoError(p.t, a.Run(p.t.Context())) })
		p.await("all jobs have run", func() bool { return p.handled.Load() >= int64(n) })
	}
}

// query takes a connection of the application's pool for one statement.
func (p *process) query(ctx context.Context) error {
	return p.pool.QueryRowContext(ctx, "SELECT 1").Scan(new(int))
}

// hold starts n callers that each take a connection and keep it until the test ends. held counts those
// that have a connection.
func (p *process) hold(n int) (held *atomic.Int64) {
	held = new(atomic.Int64)
	ctx := p.t.Context()
	var callers sync.WaitGroup
	p.t.Cleanup(callers.Wait)
	for range n {
		callers.Go(func() {
			c, err := p.pool.Conn(ctx)
			if err != nil {
				assert.Error(p.t, ctx.Err(), "a caller has failed instead of waiting: %v", err)
				return
			}
			held.Add(1)
			<-ctx.Done()
			assert.NoError(p.t, c.Close())
		})
		synctest.Wait() // so that each connection is counted before the next one opens
	}
	return held
}

func TestSmallServer_RunsTransactionsThatAlsoQueryThePool(t *testing.T) {
	services.Extended(t)
	for name, wrapped := range map[string]bool{"default": false, "wrapped": true} {
		t.Run(name, func(t *testing.T) {
			eachProcess(t, smallLimit, wrapped, func(t *testing.T, p *process) {
				began := time.Now()
				p.work(8, 100, func(ctx context.Context, _ *settle.Delivery) error {
					_, err := job.StepTx(ctx, p.db, "book", func(ctx context.Context, _ *sql.Tx) (int, error) {
						time.Sleep(10 * time.Millisecond) // until all workers have asked for a transaction
						return 1, p.query(ctx)
					})
					return err
				})
				assert.Less(t, time.Since(began), 15*time.Second, "the pool keeps its growth")
				assert.Empty(t, p.warned())
			})
		})
	}
}

func TestSmallServer_LongTransactionsLoseNoAttempt(t *testing.T) {
	services.Extended(t)
	eachProcess(t, smallLimit, false, func(t *testing.T, p *process) {
		began := time.Now()
		p.work(12, 12, func(ctx context.Context, d *settle.Delivery) error {
			assert.Equal(t, 1, d.Attempt)
			_, err := job.StepTx(ctx, p.db, "book", func(context.Context, *sql.Tx) (int, error) {
				time.Sleep(25 * time.Second)
				return 1, nil
			})
			return err
		})
		assert.Less(t, time.Since(began), 50*time.Second, "no transaction waits for the end of another")
		assert.Empty(t, p.warned())
	})
}

func TestSmallServer_ServesQueriesInsideALoopOverRows(t *testing.T) {
	eachProcess(t, smallLimit, false, func(t *testing.T, p *process) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		var requests sync.WaitGroup
		for range 6 {
			requests.Go(func() {
				rows, err := p.pool.QueryContext(ctx, "SELECT 1 UNION ALL SELECT 2")
				if !assert.NoError(t, err) {
					return
				}
				defer rows.Close()
				for rows.Next() {
					time.Sleep(10 * time.Millisecond) // until all requests have begun
					assert.NoError(t, p.query(ctx))
				}
				assert.NoError(t, rows.Err())
			})
			synctest.Wait()
		}
		requests.Wait()
		assert.Empty(t, p.warned())
	})
}

func TestSmallServer_PoolLeavesATenthFreeAndWarnsOnce(t *testing.T) {
	const limit = 16
	eachProcess(t, limit, false, func(t *testing.T, p *process) {
		held := p.hold(limit)
		time.Sleep(1500 * time.Millisecond)
		assert.EqualValues(t, limit/4, held.Load(), "before a caller has waited 2 s")
		time.Sleep(30 * time.Second)
		assert.EqualValues(t, limit-2-1, held.Load(), "two connections stay free, and settle's pool counts on one")
		require.Len(t, p.warned(), 1)
		assert.Regexp(t, `pool=application size=13 hint=.*limit.*MaxConns`, p.warned()[0])
	})
}

func TestDefaultPools_WarnOnceAtTheirFullSize(t *testing.T) {
	services.Extended(t)
	eachProcess(t, -1, false, func(t *testing.T, p *process) {
		const full = 16
		callers := max(full, runtime.NumCPU()) + 1
		held := p.hold(callers)
		time.Sleep(time.Duration(callers) * 2 * time.Second)
		assert.GreaterOrEqual(t, held.Load(), int64(full))
		require.Len(t, p.warned(), 1)
		assert.Regexp(t, fmt.Sprintf(`size=%d hint=.*MaxConns`, held.Load()), p.warned()[0])
	})
}

// A table lock can keep the other replicas from returning any connection.
func TestFullServer_CallerWaitsForItsFirstConnection(t *testing.T) {
	services.Extended(t)
	eachProcess(t, 1, false, func(t *testing.T, p *process) {
		driver := "mysql"
		if p.kind == sqltest.Postgres {
			driver = "pgx"
		}
		other, err := sql.Open(driver, p.dsn)
		require.NoError(t, err)
		require.NoError(t, other.PingContext(t.Context()))
		var closing sync.WaitGroup
		defer closing.Wait()
		closing.Go(func() {
			time.Sleep(10 * time.Second)
			assert.NoError(t, other.Close())
		})
		assert.NoError(t, p.query(t.Context()))
	})
}
