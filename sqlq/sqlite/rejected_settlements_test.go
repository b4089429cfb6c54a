package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A row whose settlement a trigger rejects does not block other rows, for every kind of RAISE.
func TestRejectedSettlement_BlocksNoOtherRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
		_, lease := f.(sqlq.Lease)
		for _, s := range sqltest.SettlementCases(f) {
			name := fmt.Sprintf("%T %s", f, s.Name)
			t.Run(name, func(t *testing.T) {
				db := openFile(t, Options{})
				q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
				sqltest.RejectedSettlements(t, &db.db, q.Queue, s, nil, settle.Options{Workers: 8}, !lease, sqltest.TriggerErrors(&db.db)...)
			})
			t.Run(name+", a transaction", func(t *testing.T) {
				db := openFile(t, Options{})
				q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
				register := func(rt *settle.Runtime, h settle.Handler, o settle.Options) {
					HandleTx(rt, q, func(ctx context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome { return h(ctx, d) }, o)
				}
				sqltest.RejectedSettlements(t, &db.db, q.Queue, s, register, settle.Options{Timeout: 10 * time.Second}, true, sqltest.TriggerErrors(&db.db)...)
			})
		}
	}
}

// withForeignKeys opens a database that enforces foreign keys.
func withForeignKeys(t *testing.T) *DB {
	t.Helper()
	pool, err := sql.Open("sqlite", "file:"+filepath.Join(t.TempDir(), "q.db")+"?_txlock=immediate&_pragma=journal_mode(WAL)&_pragma=foreign_keys(1)")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pool.Close()) })
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	return db
}

// A row that cannot be deleted because of a foreign key does not block other rows.
func TestForeignKey_RejectedAckBlocksNoOtherRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
		_, lease := f.(sqlq.Lease)
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) {
			t.Parallel()
			db := withForeignKeys(t)
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
			sqltest.RejectedByForeignKey(t, &db.db, q.Queue, nil, settle.Options{Workers: 8}, !lease)
		})
		t.Run(fmt.Sprintf("%T, a transaction", f), func(t *testing.T) {
			t.Parallel()
			db := withForeignKeys(t)
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
			sqltest.RejectedByForeignKey(t, &db.db, q.Queue, sharedTx(q).WithoutTx, settle.Options{Timeout: 10 * time.Second}, true)
		})
	}
}

// A deferred foreign key fails the commit of a batch of acks. Only the referenced row's ack is
// reported as rejected.
func TestACommitThatIsRefusedForOneRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := withForeignKeys(t)
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, &db.db, "CREATE TABLE notes (job INTEGER REFERENCES jobs DEFERRABLE INITIALLY DEFERRED)")
	sqltest.Publish(t, q, "a", "b", "c")
	sqltest.Exec(t, &db.db, "INSERT INTO notes VALUES (2)")
	c := sqltest.Open(t, q, settle.Registration{Batch: 3})
	ds := sqltest.Receive(t, c, 3)
	errs := sqltest.SettleAll(c, ack, ds...)
	require.NoError(t, errors.Join(errs[0], errs[2]))
	require.True(t, settle.IsRefused(errs[1]), "%v", errs[1])
	require.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT sum(id) FROM jobs"))
	sqltest.Exec(t, &db.db, "DELETE FROM notes")
	require.NoError(t, sqltest.Settle(c, ds[1], ack))
}
