package postgres

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// consumeUnderFault consumes rows with transactional handlers while fault runs. It asserts that
// each row is acked exactly once.
func consumeUnderFault(t *testing.T, db *DB, q *Queue, rows int, fault func(done func() int)) {
	t.Helper()
	sqltest.CreateAcked(t, &db.db)
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload) SELECT 'main', '' FROM generate_series(1, $1)", rows)
	var done atomic.Int64
	stop := handleTx(t, q, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
		defer done.Add(1)
		return acknowledge(ctx, tx, d)
	}, settle.Options{Workers: 6, MaxAttempts: 1000, DeadLetter: "main.dead"})
	fault(func() int { return int(done.Load()) })
	sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
	require.NoError(t, stop())
	sqltest.AckedOnce(t, &db.db, rows)
}

// viaProxy opens the queue through a proxy that can inject network faults.
func viaProxy(t *testing.T, db *DB, q *Queue) (theirs *Queue, line interface {
	Sever() int
	Blackhole()
	Restore()
	Refuse()
},
) {
	t.Helper()
	l := faults.Proxy(t, db.Pool().Config().ConnString())
	return openURL(t, l.URL(), Options{}).Queue(q.Table()), l
}

func TestConnectionsAreSevered(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	cuts := scaled(2, 8)
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		theirs, line := viaProxy(t, db, q)
		consumeUnderFault(t, db, theirs, 100*(cuts+2), sqltest.SeverRepeatedly(t, line, cuts, 100))
	})
}

func TestFault_NetworkPartition(t *testing.T) {
	t.Parallel()
	services.TestAll(t)
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		theirs, line := viaProxy(t, db, q)
		consumeUnderFault(t, db, theirs, 500, func(done func() int) {
			for i := range 2 {
				sqltest.WaitForHandled(t, done, 100*(i+1))
				line.Blackhole()
				time.Sleep(2 * time.Second) // longer than a lease
				line.Restore()
			}
			sqltest.WaitForHandled(t, done, 300)
			line.Blackhole()
			line.Refuse()
			line.Sever() // discards the data in transit
			line.Restore()
		})
	})
}

func TestBackendsAreTerminated(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	cuts := scaled(2, 8)
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		victim := "victim_" + sqltest.One[string](t, &db.db, "SELECT current_schema()")
		theirs := openURL(t, withParam(db.Pool().Config().ConnString(), "application_name", victim), Options{}).Queue(q.Table())
		consumeUnderFault(t, db, theirs, 100*(cuts+2), func(done func() int) {
			for i := range cuts {
				sqltest.WaitForHandled(t, done, 100*(i+1))
				sqltest.Exec(t, &db.db, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = $1", victim)
			}
		})
	})
}

func TestStatementsTimeOut(t *testing.T) {
	services.Extended(t)
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		theirs := openURL(t, withParam(db.Pool().Config().ConnString(), "statement_timeout", "150"), Options{}).Queue(q.Table())
		consumeUnderFault(t, db, theirs, 300, func(done func() int) {
			for i := range 2 {
				sqltest.WaitForHandled(t, done, 100*(i+1))
				// The table lock makes every statement on the table time out.
				tx, err := db.Pool().Begin(t.Context())
				require.NoError(t, err)
				_, err = tx.Exec(t.Context(), "LOCK TABLE jobs IN ACCESS EXCLUSIVE MODE")
				require.NoError(t, err)
				time.Sleep(400 * time.Millisecond)
				require.NoError(t, tx.Rollback(t.Context()))
			}
		})
	})
}

// Sessions default to SERIALIZABLE. The consumer must override that, and must not be disturbed by
// other serializable transactions.
func TestFault_SerializableByDefault(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		theirs := openURL(t, withParam(db.Pool().Config().ConnString(), "default_transaction_isolation", "serializable"), Options{AllowReadCommitted: true}).Queue(q.Table())
		consumeUnderFault(t, db, theirs, 400, func(done func() int) {
			for done() < 300 { // this transaction may fail to serialize, but the consumer's must not
				tx, err := db.Pool().BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.Serializable})
				require.NoError(t, err)
				_, err = tx.Exec(t.Context(), "SELECT count(*) FROM jobs; UPDATE jobs SET msg_key = 'seen' WHERE id = (SELECT max(id) FROM jobs)")
				if err == nil {
					err = tx.Commit(t.Context())
				}
				_ = tx.Rollback(t.Context())
				_ = err
			}
		})
	})
}

// Other transactions lock the same rows in a different order.
func TestFault_DeadlocksAreRetried(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		theirs := openURL(t, withParam(db.Pool().Config().ConnString(), "deadlock_timeout", "20"), Options{}).Queue(q.Table())
		consumeUnderFault(t, db, theirs, 400, func(done func() int) {
			for done() < 300 {
				tx, err := db.Pool().Begin(t.Context())
				require.NoError(t, err)
				_, err = tx.Exec(t.Context(), "SET LOCAL deadlock_timeout = '20ms'; UPDATE jobs SET msg_key = 'x' WHERE id IN (SELECT id FROM jobs ORDER BY id DESC LIMIT 20)")
				if err == nil {
					_, _ = tx.Exec(t.Context(), "UPDATE jobs SET msg_key = 'y' WHERE id IN (SELECT id FROM jobs ORDER BY id LIMIT 20)")
				}
				_ = tx.Rollback(t.Context())
			}
		})
	})
}

func TestFault_ServerRestartOrCrash(t *testing.T) {
	services.TestAll(t)
	for _, how := range []string{"restart", "kill"} {
		for _, f := range forms() {
			t.Run(fmt.Sprintf("%s %T", how, f), func(t *testing.T) {
				services.URL(t, services.PostgresFault)
				faults.Exclusive(t, string(services.PostgresFault))
				db := newHome(t, services.PostgresFault).open(t, Options{MaxConns: 20})
				q := newQueue(t, db, sqltest.KillTable(f))
				consumeUnderFault(t, db, q, 600, func(done func() int) {
					sqltest.WaitForHandled(t, done, 200)
					if how == "restart" {
						services.Restart(t, services.PostgresFault)
					} else {
						services.Kill(t, services.PostgresFault)
						services.Start(t, services.PostgresFault)
					}
				})
			})
		}
	}
}

func TestFault_FailoverBehindProxy(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, sqltest.ShortenLease, func(t *testing.T, db *DB, q *Queue) {
		theirs, line := viaProxy(t, db, q)
		consumeUnderFault(t, db, theirs, 400, sqltest.FailOverTwice(t, line, 100))
	})
}
