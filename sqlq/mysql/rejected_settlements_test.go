package mysql

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// A row whose settlement is rejected does not block other rows, whatever the error code. If it
// would hold a connection or a lock, it is deferred and handled again.
func TestRejectedSettlement_BlocksNoOtherRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, server services.Service) {
		for name, f := range forms() {
			if _, lease := f.(sqlq.Lease); lease {
				f = sqlq.Lease{For: time.Minute}
			}
			table := sqltest.In(sqlq.Standard("jobs", "main"), f)
			for _, s := range sqltest.SettlementCases(f) {
				if !inSample("settling/"+s.Name, server, f) {
					continue
				}
				t.Run(name+" "+s.Name, func(t *testing.T) {
					if s.Name == sqltest.OnRetry.Name {
						services.TestAll(t)
					}
					t.Parallel()
					db := openFresh(t, server, Options{})
					q := newQueue(t, db, table)
					sqltest.RejectedSettlements(t, &db.db, q.Queue, s, nil, settle.Options{Workers: 8}, name != "lease", sqltest.SweepErrors(&db.db)...)
				})
				t.Run(name+" "+s.Name+", a transaction", func(t *testing.T) {
					if s.Name != sqltest.OnAck.Name {
						services.TestAll(t)
					}
					t.Parallel()
					db := openFresh(t, server, Options{})
					q := newQueue(t, db, table)
					register := func(rt *settle.Runtime, h settle.Handler, o settle.Options) {
						HandleTx(rt, q, func(ctx context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
					}
					sqltest.RejectedSettlements(t, &db.db, q.Queue, s, register, settle.Options{Workers: 8}, name != "lease" || s.Name == sqltest.OnAck.Name, sqltest.SweepErrors(&db.db)...)
				})
			}
		}
	})
}

// A row that cannot be deleted because of a foreign key does not block other rows.
func TestForeignKey_RejectedAckBlocksNoOtherRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		_, lease := q.Table().Form.(sqlq.Lease)
		sqltest.RejectedByForeignKey(t, &db.db, q.Queue, nil, settle.Options{Workers: 8}, !lease)
	})
	t.Run("a transaction", func(t *testing.T) {
		services.TestAll(t)
		eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
			sqltest.RejectedByForeignKey(t, &db.db, q.Queue, sharedTx(q).WithoutTx, settle.Options{Workers: 8}, true)
		})
	})
}

// deadlocked wraps a database. While now is set, the UPDATE that defers a row rolls back the
// transaction and fails with a deadlock error.
type deadlocked struct {
	engine.DB
	now *atomic.Bool
}

func (d deadlocked) Conn(ctx context.Context) (engine.Conn, error) {
	c, err := d.DB.Conn(ctx)
	return deadlockedConn{c, d.now}, err
}

type deadlockedConn struct {
	engine.Conn
	now *atomic.Bool
}

func (c deadlockedConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	if err != nil {
		return nil, err
	}
	return deadlockedTx{tx, c.now}, nil
}

type deadlockedTx struct {
	engine.Tx
	now *atomic.Bool
}

func (t deadlockedTx) Exec(ctx context.Context, text string, args ...any) (int64, error) {
	if !t.now.Load() || !strings.HasPrefix(text, "UPDATE") {
		return t.Tx.Exec(ctx, text, args...)
	}
	_, err := t.Tx.Exec(ctx, "ROLLBACK")
	return 0, errors.Join(err, &mysqldriver.MySQLError{Number: erDeadlock})
}

// One ack of a batch is rejected, and deferring that row deadlocks. The server rolls back the whole
// transaction, so no row of the batch may be reported as settled.
func TestSettle_DeadlockWhileDeferringFailsBatch(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, server services.Service) {
		db := openFresh(t, server, Options{})
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{}))
		sqltest.Exec(t, &db.db, "CREATE TRIGGER odd BEFORE DELETE ON jobs FOR EACH ROW BEGIN IF OLD.id = 2 THEN "+signal+"; END IF; END")
		sqltest.Publish(t, q, "a", "b", "c")
		var now atomic.Bool
		db.db.DB = deadlocked{db.db.DB, &now}
		c := sqltest.Open(t, q, settle.Registration{Batch: 3})
		ds := sqltest.Receive(t, c, 3)
		require.Len(t, ds, 3)
		now.Store(true)
		for _, err := range sqltest.SettleAll(c, ack, ds...) {
			require.ErrorIs(t, err, settle.ErrLeaseLost)
		}
		now.Store(false)
		require.Equal(t, 3, sqltest.One[int](t, &db.db, sqltest.Queued))
	})
}
