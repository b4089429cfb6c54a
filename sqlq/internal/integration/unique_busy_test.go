package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// busyApp is an application on a database server.
type busyApp struct {
	db   *engine.Database
	pool *sql.DB
	wrap func(*sql.Tx) engine.Execer
	// handleTx registers h as a transactional handler.
	handleTx func(rt *settle.Runtime, table sqlq.Table, h settle.Handler, o settle.Options)
}

func eachServerApp(t *testing.T, test func(*testing.T, busyApp)) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, openBusyApp(t, kind))
		})
	}
}

func openBusyApp(t *testing.T, kind string) (a busyApp) {
	const poll = 100 * time.Millisecond
	dsn := sqltest.NewDatabase(t, kind)
	driver := "mysql"
	if kind == sqltest.Postgres {
		db, err := postgres.Open(dsn, postgres.Options{Poll: poll})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		driver = "pgx"
		a = busyApp{db: db.Database(), wrap: func(tx *sql.Tx) engine.Execer { return postgres.SQLTx(tx) }}
		a.handleTx = func(rt *settle.Runtime, table sqlq.Table, h settle.Handler, o settle.Options) {
			postgres.HandleTx(rt, db.Queue(table), func(ctx context.Context, _ pgx.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
		}
	} else {
		db, err := mysql.Open(dsn, mysql.Options{Poll: poll})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		a = busyApp{db: db.Database(), wrap: func(tx *sql.Tx) engine.Execer { return mysql.Tx(tx) }}
		a.handleTx = func(rt *settle.Runtime, table sqlq.Table, h settle.Handler, o settle.Options) {
			mysql.HandleTx(rt, db.Queue(table), func(ctx context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
		}
	}
	pool, err := sql.Open(driver, dsn)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, pool.Close()) })
	pool.SetMaxIdleConns(8)
	a.pool = pool
	return a
}

// stream publishes m in four overlapping transactions at a time, until stop is called. It returns once they overlap.
func (a busyApp) stream(t *testing.T, q *engine.Queue, level sql.IsolationLevel, m ...settle.Message) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	published := make(chan string)
	var requests sync.WaitGroup
	for range 4 {
		requests.Go(func() {
			for ctx.Err() == nil {
				tx, err := a.pool.BeginTx(context.Background(), &sql.TxOptions{Isolation: level})
				if !assert.NoError(t, err) {
					return
				}
				if err := q.PublishIn(context.Background(), a.wrap(tx), m...); err != nil { // an application repeats a deadlocked transaction
					assert.False(t, settle.IsPermanent(err), "%v", err)
					_ = tx.Rollback()
					continue
				}
				select {
				case published <- m[0].Unique.Key:
				default:
				}
				time.Sleep(50 * time.Millisecond) // the request's work
				assert.NoError(t, tx.Commit())
			}
		})
	}
	stop = func() {
		cancel()
		requests.Wait()
	}
	t.Cleanup(stop)
	take(t, published, 4)
	return stop
}

func TestUnique_JobStartsUnderAStreamOfTransactions(t *testing.T) {
	services.Extended(t)
	waiting := settle.Unique{Key: "k", Scope: settle.UniqueWhileWaiting}
	eachServerApp(t, func(t *testing.T, a busyApp) {
		for _, c := range []struct {
			name   string
			unique settle.Unique
			level  sql.IsolationLevel
			table  func(*sqlq.Table)
			inTx   bool
		}{
			{name: "until_done", unique: settle.Unique{Key: "k"}},
			{name: "repeatable_read", unique: settle.Unique{Key: "k"}, level: sql.LevelRepeatableRead},
			{name: "while_waiting", unique: waiting},
			{name: "debounced", unique: settle.Unique{Key: "k", Replace: true}},
			{name: "handler_tx", unique: waiting, inTx: true},
			{name: "fair", unique: waiting, table: func(table *sqlq.Table) { table.FairBy = "key" }},
			{name: "fifo", unique: waiting, table: func(table *sqlq.Table) { table.FIFO = true }},
			{name: "advisory", unique: waiting, table: func(table *sqlq.Table) {
				table.Form = sqlq.AdvisoryLock{Key: fmt.Sprintf("busy-%d-{id}", time.Now().UnixNano())}
			}},
		} {
			t.Run(c.name, func(t *testing.T) {
				table := sqlq.Jobs(c.name, "main")
				if c.table != nil {
					table = sqlq.Standard(c.name, "main")
					c.table(&table)
				}
				q := sqltest.Create(t, a.db, table)
				m := settle.Message{Key: "catalogue", Unique: c.unique}
				require.NoError(t, q.Publish(t.Context(), m))
				stop := a.stream(t, q, c.level, m)
				started := make(chan string, 1)
				handle := func(context.Context, *settle.Delivery) settle.Outcome {
					select {
					case started <- c.name:
					default:
					}
					return settle.Ack()
				}
				sqltest.Serve(t, func(rt *settle.Runtime) {
					if c.inTx {
						a.handleTx(rt, table, handle, limited)
					} else {
						rt.Handle(q, handle, limited)
					}
				})
				take(t, started, 2)
				stop()
			})
		}
	})
}

// No claim comes back empty, and the only worker is never idle for long.
func TestUnique_JobStartsWhileOtherJobsKeepComing(t *testing.T) {
	services.Extended(t)
	eachServerApp(t, func(t *testing.T, a busyApp) {
		q := sqltest.Create(t, a.db, sqlq.Jobs("jobs", "main"))
		m := settle.Message{Body: []byte("busy"), Unique: settle.Unique{Key: "k", Scope: settle.UniqueWhileWaiting}}
		require.NoError(t, q.Publish(t.Context(), m, settle.Message{}, settle.Message{}))
		a.stream(t, q, sql.LevelReadCommitted, m)
		c := sqltest.Open(t, q, settle.Registration{})
		for deadline := time.Now().Add(sqltest.Deadline); ; {
			d := sqltest.Receive(t, c, 1)[0]
			require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))
			if string(d.Body) == "busy" {
				return
			}
			require.True(t, time.Now().Before(deadline), "the job has not started")
			require.NoError(t, q.Publish(t.Context(), settle.Message{}))
		}
	})
}

func TestUnique_DuplicateDoesNotLockTheWaitingJob(t *testing.T) {
	eachServerApp(t, func(t *testing.T, a busyApp) {
		q := sqltest.Create(t, a.db, sqlq.Jobs("jobs", "main"))
		c := sqltest.Open(t, q, settle.Registration{})
		levels := []sql.IsolationLevel{sql.LevelReadCommitted}
		if a.db.Dialect.Name() == "postgres" {
			levels = append(levels, sql.LevelRepeatableRead)
		}
		for _, level := range levels {
			m := settle.Message{Unique: settle.Unique{Key: level.String()}}
			first := enqueueOne(t, q, m)
			tx, err := a.pool.BeginTx(t.Context(), &sql.TxOptions{Isolation: level})
			require.NoError(t, err)
			receipts, err := q.EnqueueIn(t.Context(), a.wrap(tx), m)
			require.NoError(t, err)
			assert.Equal(t, []sqlq.Receipt{{ID: first.ID, Duplicate: true}}, receipts)
			assert.Len(t, sqltest.Drain(t, c, 1), 1)
			require.NoError(t, tx.Commit())
		}
	})
}
