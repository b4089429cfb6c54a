package mysql

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// consumeDuringFault publishes the given number of rows and consumes them while fault runs. Each handler records
// its row in its transaction, and every row must be acked exactly once. done returns the number of
// handler calls so far.
func consumeDuringFault(t *testing.T, db *DB, q *Queue, rows int, fault func(done func() int)) {
	t.Helper()
	sqltest.CreateAcked(t, &db.db)
	sqltest.Publish(t, q.Queue, make([]string, rows)...)
	var done atomic.Int64
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		recordingHandler(q)(rt, func(*settle.Delivery) { done.Add(1) }, settle.Options{Workers: 6, MaxAttempts: 1000, DeadLetter: "main.dead"})
	})
	fault(func() int { return int(done.Load()) })
	sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
	require.NoError(t, stop())
	sqltest.AckedOnce(t, &db.db, rows)
}

// openViaProxy opens the queue through a proxy that can inject network faults.
func openViaProxy(t *testing.T, h testDB, q *Queue) (*Queue, *faults.Line) {
	t.Helper()
	l := faults.Proxy(t, h.dsn)
	return openDSN(t, l.URL(), Options{}).Queue(q.Table()), l
}

func TestConnectionsAreSevered(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		theirs, line := openViaProxy(t, h, q)
		consumeDuringFault(t, db, theirs, 400, sqltest.SeverRepeatedly(t, line, 4, 60))
	}, sqltest.ShortenLease)
}

// The server is restarted or killed while messages are being handled.
func TestTheServerIsRestarted(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	for _, s := range []services.Service{services.MySQLFault, services.MariaDBFault} {
		for how, again := range map[string]func(testing.TB, services.Service){
			"restart": services.Restart,
			"kill": func(t testing.TB, s services.Service) {
				services.Kill(t, s)
				services.Start(t, s)
			},
		} {
			for name, f := range forms() {
				t.Run(fmt.Sprintf("%s %s %s", s, how, name), func(t *testing.T) {
					services.URL(t, s)
					faults.Exclusive(t, string(s))
					db := openFresh(t, s, Options{})
					q := newQueue(t, db, sqltest.KillTable(f))
					consumeDuringFault(t, db, q, 400, func(done func() int) {
						sqltest.WaitForHandled(t, done, 150)
						again(t, s)
					})
				})
			}
		}
	}
}

func TestConsumer_SurvivesFailover(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		theirs, line := openViaProxy(t, h, q)
		consumeDuringFault(t, db, theirs, 300, sqltest.FailOverTwice(t, line, 60))
	}, sqltest.ShortenLease)
}

func TestConnectionsAreKilled(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		consumeDuringFault(t, db, q, 400, func(done func() int) {
			for i := range 4 {
				sqltest.WaitForHandled(t, done, 60*(i+1))
				require.NoError(t, sever(t.Context(), &db.db, ""))
			}
		})
	})
}

// Another session locks the table for longer than the lock wait timeouts. The consumer recovers.
func TestStatementsTimeOut(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		setting := "lock_wait_timeout"
		value := "1"
		theirs := openDSN(t, with(with(h.dsn, setting, value), "innodb_lock_wait_timeout", "1"), Options{}).Queue(q.Table())
		consumeDuringFault(t, db, theirs, 300, func(done func() int) {
			sqltest.WaitForHandled(t, done, 100)
			conn, err := db.SQL().Conn(t.Context())
			require.NoError(t, err)
			defer conn.Close()
			_, err = conn.ExecContext(t.Context(), "LOCK TABLES jobs WRITE")
			require.NoError(t, err)
			time.Sleep(1500 * time.Millisecond)
			_, err = conn.ExecContext(t.Context(), "UNLOCK TABLES")
			require.NoError(t, err)
		})
	}, sqltest.ShortenLease)
}

// Another transaction locks rows in the opposite order. Statements that deadlock with it are
// retried.
func TestDeadlocksWithOthers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		consumeDuringFault(t, db, q, 400, func(done func() int) {
			for done() < 300 {
				tx, err := db.SQL().BeginTx(t.Context(), nil)
				require.NoError(t, err)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				_, err = tx.ExecContext(ctx, "UPDATE jobs SET msg_key = 'x' ORDER BY id DESC LIMIT 20")
				if err == nil {
					_, _ = tx.ExecContext(ctx, "UPDATE jobs SET msg_key = 'y' ORDER BY id LIMIT 20")
				}
				_ = tx.Rollback()
				cancel()
			}
		})
	})
}

// Writes are rejected for 300 ms. The consumer then resumes and loses nothing.
func TestConsumer_ResumesAfterRejectedWrites(t *testing.T) {
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	services.TestAll(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		user := h.name
		sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE USER %s IDENTIFIED BY 'settle'", user))
		t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP USER "+user) })
		grant := func(what, on string) {
			sqltest.Exec(t, &db.db, fmt.Sprintf("%s ON %s.jobs %s %s", what, h.name, on, user))
		}
		sqltest.CreateAcked(t, &db.db)
		sqltest.Exec(t, &db.db, fmt.Sprintf("GRANT INSERT, SELECT ON %s.acked TO %s", h.name, user))
		grant("GRANT SELECT, UPDATE, DELETE, INSERT", "TO")
		theirs := openDSN(t, asUser(h.dsn, user), Options{}).Queue(q.Table())
		var done atomic.Int64
		sqltest.Publish(t, q.Queue, make([]string, 200)...)
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			recordingHandler(theirs)(rt, func(*settle.Delivery) { done.Add(1) }, settle.Options{Workers: 4, MaxAttempts: 1000, DeadLetter: "main.dead"})
		})
		sqltest.WaitForHandled(t, func() int { return int(done.Load()) }, 50)
		grant("REVOKE UPDATE, DELETE", "FROM") // imitates read_only, which would affect the whole server
		time.Sleep(300 * time.Millisecond)
		grant("GRANT UPDATE, DELETE", "TO")
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		sqltest.AckedOnce(t, &db.db, 200)
	}, sqltest.ShortenLease)
}
