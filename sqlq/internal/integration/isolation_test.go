package integration_test

import (
	"context"
	"database/sql"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// A handler that relies on a stricter default than READ COMMITTED would lose updates.
func TestHandlerTransactions_RejectAStricterDefaultLevel(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		kind, setting, level string
		isStricter           bool
	}{
		{sqltest.Postgres, "default_transaction_isolation", "serializable", true},
		{sqltest.Postgres, "default_transaction_isolation", "repeatable read", true},
		{sqltest.Postgres, "default_transaction_isolation", "read committed", false},
		{sqltest.MySQL, "transaction_isolation", "'SERIALIZABLE'", true},
		{sqltest.MySQL, "transaction_isolation", "'REPEATABLE-READ'", false},
		{sqltest.MariaDB, "tx_isolation", "'SERIALIZABLE'", true},
		{sqltest.MariaDB, "tx_isolation", "'REPEATABLE-READ'", false},
	} {
		for _, mode := range []string{"open", "wrap", "allowed"} {
			if mode == "allowed" && !c.isStricter {
				continue
			}
			t.Run(c.kind+"/"+c.level+"/"+mode, func(t *testing.T) {
				sqltest.ExtendedOnMySQL.Declare(t, c.kind)
				t.Parallel()
				dsn, separator := sqltest.NewDatabase(t, c.kind), "?"
				if strings.Contains(dsn, "?") {
					separator = "&"
				}
				dsn += separator + c.setting + "=" + url.PathEscape(c.level)
				rejects := c.isStricter && mode != "allowed"
				if c.kind == sqltest.Postgres {
					testPostgresLevel(t, dsn, mode, rejects)
				} else {
					testMySQLLevel(t, dsn, mode, rejects)
				}
			})
		}
	}
}

func testPostgresLevel(t *testing.T, dsn, mode string, rejects bool) {
	open := func() (*postgres.DB, error) {
		if mode != "wrap" {
			return postgres.Open(dsn, postgres.Options{AllowReadCommitted: mode == "allowed"})
		}
		pool, err := pgxpool.New(t.Context(), dsn)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		return postgres.Wrap(pool, postgres.Options{})
	}
	db, err := open()
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	t.Run("pgx", func(t *testing.T) { testLevel(t, db, db.Queue(sqlq.Jobs("jobs", "pgx")), postgres.HandleTx, rejects) })
	t.Run("sql", func(t *testing.T) {
		testLevel(t, db.WithSQLTx(), db.Queue(sqlq.Jobs("jobs", "sql")), postgres.HandleSQLTx, rejects)
	})
}

func testMySQLLevel(t *testing.T, dsn, mode string, rejects bool) {
	open := func() (*mysql.DB, error) {
		if mode != "wrap" {
			return mysql.Open(dsn, mysql.Options{AllowReadCommitted: mode == "allowed"})
		}
		pool, err := sql.Open("mysql", dsn)
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, pool.Close()) })
		return mysql.Wrap(pool, mysql.Options{})
	}
	db, err := open()
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	testLevel(t, db, db.Queue(sqlq.Jobs("jobs", "main")), mysql.HandleTx, rejects)
}

type levelQueue interface {
	sqlq.Queue
	CreateTable(context.Context) error
}

// testLevel checks each way in which a function gets a transaction.
func testLevel[Q levelQueue, Tx any](t *testing.T, db inbox.DB[Tx], q Q,
	handleTx func(*settle.Runtime, Q, func(context.Context, Tx, *settle.Delivery) settle.Outcome, settle.Options) *settle.Subscription, rejects bool,
) {
	require.NoError(t, q.CreateTable(t.Context()))
	box := inbox.New(db, inbox.Options{Consumer: q.Name(), Logger: sqltest.Quiet})
	require.NoError(t, box.CreateTable(t.Context()))
	events := new(settlemem.Broker).Queue("events")
	require.NoError(t, events.Publish(t.Context(), settle.Message{ID: "1"}))
	task := job.Define[string]("task")
	enqueue := func() {
		_, err := task.Enqueue(t.Context(), q, "")
		require.NoError(t, err)
	}

	var calls atomic.Int64
	results := make(chan error, 4)
	// run returns the error of Run, or else that of the first handler.
	run := func(register func(*settle.Runtime)) error {
		calls.Store(0)
		ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
		defer cancel()
		rt := &settle.Runtime{Logger: sqltest.Quiet}
		register(rt)
		ended := make(chan error, 1)
		go func() { ended <- rt.Run(ctx) }()
		select {
		case err := <-ended:
			return err
		case err := <-results:
			cancel()
			<-ended
			return err
		}
	}
	check := func(name string, err error) {
		for len(results) > 0 {
			<-results
		}
		if !rejects {
			assert.NoError(t, err, name)
			assert.Positive(t, calls.Load(), name)
			return
		}
		assert.ErrorAs(t, err, new(*settle.ConfigError), name)
		assert.ErrorContains(t, err, "AllowReadCommitted", name)
		assert.Zero(t, calls.Load(), name)
	}
	handler := func(context.Context, Tx, *settle.Delivery) settle.Outcome {
		calls.Add(1)
		results <- nil
		return settle.Ack()
	}
	check("inbox", run(func(rt *settle.Runtime) { box.Handle(rt, events, handler, settle.Options{Workers: 1}) }))
	enqueue()
	check("HandleTx", run(func(rt *settle.Runtime) { handleTx(rt, q, handler, settle.Options{Workers: 1}) }))

	enqueue()
	router := job.NewRouter()
	task.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
		_, err := job.StepTx(ctx, db, "count", func(context.Context, Tx) (int64, error) { return calls.Add(1), nil })
		assert.False(t, settle.IsPermanent(err), "the job must survive until the setting is corrected")
		results <- err
		return nil
	})
	check("StepTx", run(func(rt *settle.Runtime) { rt.Handle(q, router.Handler(), settle.Options{Workers: 1}) }))
}
