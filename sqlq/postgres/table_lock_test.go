package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// lockWriters keeps everybody from writing to the table until the returned function is called, and lets rows be read and locked, as the building of an
// index does.
func lockWriters(t *testing.T, db *DB) (unlock func()) {
	t.Helper()
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	_, err = tx.Exec(t.Context(), "LOCK TABLE jobs IN SHARE MODE")
	require.NoError(t, err)
	return func() { require.NoError(t, tx.Rollback(t.Context())) }
}

// waitsInVain settles deliveries in less time than the table is locked for.
func waitsInVain(t *testing.T, c settle.Consumer, ds ...*settle.Delivery) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 900*time.Millisecond)
	defer cancel()
	batch := make([]settle.Settlement, len(ds))
	for i, d := range ds {
		batch[i] = settle.Settlement{Delivery: d, Verdict: ack}
	}
	c.Settle(ctx, batch)
	for _, one := range batch {
		require.Error(t, one.Err)
		require.NotErrorIs(t, one.Err, settle.ErrLeaseLost)
		require.False(t, settle.IsRefused(one.Err) || settle.IsPermanent(one.Err), "it is asked for again: %v", one.Err)
	}
}

// A table that is locked for longer than a settlement waits costs no delivery its row: nobody else gets it, no attempt is spent, and the acknowledgement
// goes when the lock is gone.
func TestATableThatStaysLockedCostsNoRow(t *testing.T) {
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
		for _, n := range []int{1, 5} {
			t.Run(fmt.Sprintf("%T %d", f, n), func(t *testing.T) {
				t.Parallel()
				inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
					for i := range n {
						sqltest.Publish(t, q, fmt.Sprint(i))
					}
					var lost atomic.Int64
					c := sqltest.Open(t, q, settle.Registration{Batch: n, Prefetch: n, Notify: func(n settle.Notice) {
						if n.Kind == settle.NoticeLeaseLost {
							lost.Add(1)
						}
					}})
					ds := sqltest.Receive(t, c, n)
					require.Len(t, ds, n)
					const attempts = "SELECT sum(attempt) FROM jobs"
					before := sqltest.One[int](t, &db.db, attempts)
					unlock := lockWriters(t, db)
					for range 2 {
						waitsInVain(t, c, ds...)
					}
					unlock()
					sqltest.Nothing(t, sqltest.Open(t, q, settle.Registration{}), "the rows are still their deliveries'")
					require.Equal(t, before, sqltest.One[int](t, &db.db, attempts))
					for _, err := range sqltest.SettleAll(c, ack, ds...) {
						require.NoError(t, err)
					}
					require.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
					require.Zero(t, lost.Load())
				})
			})
		}
	}
}

// What a handler wrote in its transaction is undone if the acknowledgement cannot wait any longer. Its message comes again once the table takes that it is put
// off, and not before, at no cost in attempts.
func TestATableThatStaysLockedCostsNoAttempt(t *testing.T) {
	t.Parallel()
	for _, f := range []sqlq.Form{sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"}} {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) {
			t.Parallel()
			inForm(t, f, nil, func(t *testing.T, db *DB, q *Queue) {
				withLedger(t, db)
				sqltest.Publish(t, q, "a")
				source, handle := engine.Transactional(q.Queue, engine.TxRules{}, nil, write(ackIt))
				c := sqltest.Open(t, source, settle.Registration{})
				d := sqltest.Receive(t, c, 1)[0]
				handle(t.Context(), d)
				unlock := lockWriters(t, db)
				for range 2 {
					waitsInVain(t, c, d)
				}
				unlock()
				sqltest.Nothing(t, sqltest.Open(t, q, settle.Registration{}), "the row is still its delivery's")
				require.True(t, settle.IsRefused(sqltest.Settle(c, d, ack)), "it is put off")
				d = sqltest.Receive(t, c, 1)[0]
				require.Equal(t, 1, d.Attempt)
				handle(t.Context(), d)
				require.NoError(t, sqltest.Settle(c, d, ack))
				require.Equal(t, "a/1", sqltest.One[string](t, &db.db, entries))
			})
		})
	}
}

// Who has the table locked may then want the rows of deliveries, as a migration does that builds an index and changes all rows. It gets them.
func TestAMigrationThatWantsTheRowsGetsThem(t *testing.T) {
	t.Parallel()
	db, q := rowLock(t, Options{})
	theirs := openURL(t, with(db.Pool().Config().ConnString(), "deadlock_timeout", "20"), Options{}).Queue(q.Table())
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, theirs, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	tx, err := db.Pool().Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SET LOCAL deadlock_timeout = '1min'; CREATE INDEX ON jobs (created_at)")
	require.NoError(t, err)
	waitsInVain(t, c, d)
	changed := make(chan error, 1)
	go func() {
		_, err := tx.Exec(t.Context(), "UPDATE jobs SET msg_key = 'new'")
		changed <- errors.Join(err, tx.Commit(t.Context()))
	}()
	sqltest.Eventually(t, &db.db, true, "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'UPDATE jobs SET msg_key%' AND pid = $1::int)", int(tx.Conn().PgConn().PID()))
	require.True(t, settle.IsRefused(sqltest.Settle(c, d, ack)))
	require.NoError(t, <-changed)
	d = sqltest.Receive(t, c, 1)[0]
	require.Equal(t, 1, d.Attempt)
	require.NoError(t, sqltest.Settle(c, d, ack))
}
