package failover

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

var serverKinds = []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB}

// idleSetting is a setting of a session that ends an idle transaction. Its values are seconds.
type idleSetting struct{ kind, name string }

var idleSettings = []idleSetting{
	{sqltest.Postgres, "idle_in_transaction_session_timeout"},
	{sqltest.MySQL, "wait_timeout"},
	{sqltest.MariaDB, "wait_timeout"},
	{sqltest.MariaDB, "idle_transaction_timeout"},
	{sqltest.MariaDB, "idle_write_transaction_timeout"},
	{sqltest.MariaDB, "idle_readonly_transaction_timeout"},
}

func (s idleSetting) query() string {
	if s.kind == sqltest.Postgres {
		return "SELECT setting::int / 1000 FROM pg_settings WHERE name = '" + s.name + "'"
	}
	return "SELECT @@" + s.name
}

func (s idleSetting) read(t *testing.T, ex engine.Execer) (seconds int) {
	t.Helper()
	_, err := driver.QueryOne(t.Context(), ex, s.query(), nil, &seconds)
	require.NoError(t, err)
	return seconds
}

func (s idleSetting) write(t *testing.T, db *engine.Database, seconds int) {
	if s.kind == sqltest.Postgres {
		seconds *= 1000
	}
	_, err := db.DB.Exec(t.Context(), fmt.Sprintf("SET %s = %d", s.name, seconds))
	require.NoError(t, err)
}

// inOwnTx reads the setting in a transaction of settle's own, which ends with result.
func (s idleSetting) inOwnTx(t *testing.T, db *engine.Database, result error) (seconds int) {
	err := database.CommitLimited(t.Context(), db, func(tx engine.Execer) error {
		seconds = s.read(t, tx)
		return result
	})
	require.ErrorIs(t, err, result)
	return seconds
}

// openOneSession returns a database whose pool has one connection.
func openOneSession(t *testing.T, kind string, wrap bool) *engine.Database {
	dsn := sqltest.NewDatabase(t, kind)
	var c client
	var err error
	switch {
	case kind == sqltest.Postgres && wrap:
		pool, openErr := pgxpool.New(context.Background(), dsn+"&pool_max_conns=1")
		require.NoError(t, openErr)
		t.Cleanup(pool.Close)
		c, err = postgres.Wrap(pool, postgres.Options{})
	case kind == sqltest.Postgres:
		c, err = postgres.Open(dsn, postgres.Options{MaxConns: 1})
	case wrap:
		pool, openErr := sql.Open("mysql", dsn)
		require.NoError(t, openErr)
		t.Cleanup(func() { _ = pool.Close() })
		pool.SetMaxOpenConns(1)
		c, err = mysql.Wrap(pool, mysql.Options{})
	default:
		c, err = mysql.Open(dsn, mysql.Options{MaxConns: 1})
	}
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return c.Database()
}

// eachIdleSetting runs a test for each setting, on a pool of Open and on a wrapped pool.
func eachIdleSetting(t *testing.T, test func(*testing.T, idleSetting, *engine.Database)) {
	for _, s := range idleSettings {
		for _, wrap := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/%s/wrap=%t", s.kind, s.name, wrap), func(t *testing.T) {
				t.Parallel()
				test(t, s, openOneSession(t, s.kind, wrap))
			})
		}
	}
}

// A limit is at most this many seconds, even if the machine is slow.
const longestIdleLimit = 30

func TestIdleLimit_EndsWithItsTransaction(t *testing.T) {
	services.Extended(t)
	eachIdleSetting(t, func(t *testing.T, s idleSetting, db *engine.Database) {
		for _, own := range []int{600, 700} { // the application changes its setting later
			s.write(t, db, own)
			for _, result := range []error{nil, errors.New("roll back")} {
				limit := s.inOwnTx(t, db, result)
				assert.GreaterOrEqual(t, limit, 10)
				assert.LessOrEqual(t, limit, longestIdleLimit)
				assert.Equal(t, own, s.read(t, db.DB), "after the result %v", result)
			}
			require.NoError(t, db.DB.Batch(t.Context(), []engine.Step{{SQL: "SELECT 1"}}))
			assert.Equal(t, own, s.read(t, db.DB), "after a batch")
			require.Error(t, db.DB.Batch(t.Context(), []engine.Step{{SQL: "SELECT 1"}, {SQL: "DELETE FROM missing"}}))
			assert.Equal(t, own, s.read(t, db.DB), "after a batch that has failed")
		}
	})
}

func TestIdleLimit_KeepsAStricterSetting(t *testing.T) {
	services.Extended(t)
	eachIdleSetting(t, func(t *testing.T, s idleSetting, db *engine.Database) {
		s.write(t, db, 9)
		assert.Equal(t, 9, s.inOwnTx(t, db, nil))
		assert.Equal(t, 9, s.read(t, db.DB))
	})
}

func TestIdleLimit_SparesTheApplicationsTransactions(t *testing.T) {
	services.Extended(t)
	eachIdleSetting(t, func(t *testing.T, s idleSetting, db *engine.Database) {
		s.write(t, db, 600)
		require.NoError(t, db.Commit(t.Context(), func(tx engine.Execer) error {
			assert.Equal(t, 600, s.read(t, tx))
			return nil
		}))
	})
}

func TestIdleLimit_SparesHandlers(t *testing.T) {
	services.Extended(t)
	forms := map[string]sqlq.Form{"lease": sqlq.Lease{}, "row lock": sqlq.RowLock{}, "advisory lock": sqlq.AdvisoryLock{}}
	eachPool(t, func(t *testing.T, s *site) {
		setting := idleSettings[1]
		if s.server.isPostgres() {
			setting = idleSettings[0]
		}
		for name, form := range forms {
			c := s.connect(t)
			usual := setting.read(t, c.Database().DB)
			table := sqltest.In(sqlq.Standard("jobs", name), form)
			sqltest.Publish(t, sqltest.Create(t, c.Database(), table), "a", "b", "c")
			seen := make(chan int, 3)
			handler := func(ctx context.Context, tx *sql.Tx, _ *settle.Delivery) settle.Outcome {
				var seconds int
				assert.NoError(t, tx.QueryRowContext(ctx, setting.query()).Scan(&seconds))
				seen <- seconds
				return settle.Ack()
			}
			sqltest.Serve(t, func(rt *settle.Runtime) {
				switch db := c.(type) {
				case *postgres.DB:
					postgres.HandleSQLTx(rt, db.Queue(table), handler, settle.Options{Workers: 1})
				case *mysql.DB:
					mysql.HandleTx(rt, db.Queue(table), handler, settle.Options{Workers: 1})
				}
			})
			for range cap(seen) {
				assert.Equal(t, usual, <-seen, name)
			}
		}
	})
}

// eachPool runs a test on each server, with the pools of Open and with wrapped pools.
func eachPool(t *testing.T, test func(*testing.T, *site)) {
	for i, kind := range servers {
		for _, wrap := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/wrap=%t", serverKinds[i], wrap), func(t *testing.T) {
				t.Parallel()
				test(t, newSite(t, kind, kind.shared, wrap))
			})
		}
	}
}

func TestIdleLimit_WaitsForSlowPublishMiddleware(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachPool(t, func(t *testing.T, s *site) {
		const pause = admission.DefaultIdleTimeout + 2*time.Second
		c := s.connect(t)
		c.Database().Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
			return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
				time.Sleep(pause)
				return next(ctx, to, msgs)
			}
		}}
		q := sqltest.Create(t, c.Database(), sqlq.Jobs("jobs", "main"))
		batches := batch.New(q, batch.Options{})
		require.NoError(t, batches.CreateTable(t.Context()))
		b, err := batches.Create(t.Context())
		require.NoError(t, err)
		var log logBuffer
		scheduler := &schedule.Scheduler{DB: c, Logger: log.logger(), Entries: []schedule.Entry{{
			Name: "start", When: schedule.Every(24 * time.Hour), RunOnStart: true, To: q,
			Message: func(time.Time) settle.Message { return message("", 1) },
		}}}
		require.NoError(t, scheduler.CreateTable(t.Context()))
		background(t, scheduler.Run)

		var publisher sync.WaitGroup
		publisher.Go(func() { assert.NoError(t, b.Publish(t.Context(), message("", 2))) })
		defer publisher.Wait()
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			assert.ElementsMatch(c, []int64{1, 2}, s.inQueue("main", nil).arrived(), log.String())
		}, services.Patience(5*pause), 100*time.Millisecond)
	})
}
