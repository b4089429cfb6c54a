package mysql

import (
	"context"
	"database/sql"
	"errors"
	"sync/atomic"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// noLockConn is a connection to a server that rejects GET_LOCK.
type noLockConn struct{ engine.Conn }

func (noLockConn) Exec(context.Context, string, ...any) (int64, error) {
	return 0, &mysqldriver.MySQLError{Number: 1105, Message: "Percona-XtraDB-Cluster prohibits use of GET_LOCK with pxc_strict_mode = ENFORCING"}
}

// On a multi-primary cluster, tables that depend on node-local locks get a warning, and on Galera all
// do. Tables that need GET_LOCK fail validation if the server rejects it.
func TestOpen_ChecksLocksOnMultiPrimaryCluster(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		fifo := sqlq.Standard("jobs", "main")
		fifo.FIFO = true
		newQueue(t, db, fifo)
		c, err := db.db.DB.Conn(t.Context())
		require.NoError(t, err)
		defer c.Close()
		for name, of := range map[string]struct {
			table        sqlq.Table
			warns, needs bool
		}{
			"lease":         {sqlq.Standard("jobs", "main"), false, false},
			"row lock":      {sqltest.In(fifo, sqlq.RowLock{}), true, false},
			"advisory lock": {sqltest.In(fifo, sqlq.AdvisoryLock{}), true, true},
			"FIFO":          {fifo, true, true},
		} {
			l, err := db.db.Layout(t.Context(), db.db.DB, of.table, "source")
			require.NoError(t, err)
			for _, on := range []variables{{"wsrep_on": "ON"}, {"group_replication_single_primary_mode": "OFF"}, {"wsrep_on": "OFF", "group_replication_single_primary_mode": "ON"}} {
				k := &checker{c: c, l: l, vars: on}
				require.NoError(t, k.checkLocks(t.Context()))
				assert.Equal(t, of.warns && on.multiPrimary() || on.on("wsrep_on"), len(k.warnings) > 0, name)
			}
			refused := (&checker{c: noLockConn{c}, l: l}).checkLocks(t.Context())
			assert.Equal(t, of.needs, errors.As(refused, new(*settle.ConfigError)), name)
		}
	})
}

// conflictDB wraps a pool. After armed is set, the next commit fails with a cluster conflict.
type conflictDB struct {
	engine.DB
	armed *atomic.Bool
}

type conflictConn struct {
	engine.Conn
	armed *atomic.Bool
}

type conflictTx struct {
	engine.Tx
	armed *atomic.Bool
}

func (d conflictDB) Conn(ctx context.Context) (engine.Conn, error) {
	c, err := d.DB.Conn(ctx)
	if err != nil {
		return nil, err
	}
	return conflictConn{c, d.armed}, nil
}

func (c conflictConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	if err != nil {
		return nil, err
	}
	return conflictTx{tx, c.armed}, nil
}

func (tx conflictTx) Commit(ctx context.Context, steps, after []engine.Step) error {
	if tx.armed.CompareAndSwap(true, false) {
		if err := tx.Rollback(ctx); err != nil {
			return err
		}
		return &mysqldriver.MySQLError{Number: erCommitRolledBack, SQLState: [5]byte([]byte("40000")), Message: "Plugin instructed the server to rollback the current transaction."}
	}
	return tx.Tx.Commit(ctx, steps, after)
}

// A handler's commit fails with a cluster conflict. The message is redelivered without using an
// attempt, although MaxAttempts is 1.
func TestHandleTx_CommitConflictUsesNoAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		var armed atomic.Bool
		db.tx.DB = conflictDB{db.tx.DB, &armed}
		sqltest.Publish(t, q, "a")
		var calls atomic.Int64
		stop := handleTx(t, q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
			armed.Store(calls.Add(1) == 1)
			return settle.Ack()
		}, settle.Options{Workers: 1, MaxAttempts: 1, DeadLetter: "main.dead"})
		sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
		require.NoError(t, stop())
		assert.EqualValues(t, 2, calls.Load())
	})
}
