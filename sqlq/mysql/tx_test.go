package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

type txHandler = func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome

// eachLedger runs a test in each form, with a table ledger for handlers to write to.
func eachLedger(t *testing.T, test func(t *testing.T, db *DB, q *Queue)) {
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry VARCHAR(40) PRIMARY KEY)")
		test(t, db, q)
	})
}

// write returns a handler that inserts "body/attempt" into the ledger and returns outcome(d).
func write(outcome func(d *settle.Delivery) settle.Outcome) txHandler {
	return func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		if _, err := tx.ExecContext(ctx, "INSERT INTO ledger VALUES (?)", fmt.Sprintf("%s/%d", d.Body, d.Attempt)); err != nil {
			return settle.Retry(err)
		}
		return outcome(d)
	}
}

func ackIt(*settle.Delivery) settle.Outcome { return settle.Ack() }

func handleTx(t testing.TB, q *Queue, h txHandler, o settle.Options) (stop func() error) {
	return sqltest.Serve(t, func(rt *settle.Runtime) { HandleTx(rt, q, h, o) })
}

const (
	entries = "SELECT COALESCE(GROUP_CONCAT(entry ORDER BY entry SEPARATOR ' '), '') FROM ledger"
	rest    = "SELECT COALESCE(GROUP_CONCAT(CONCAT_WS(' ', queue, attempt, cause)), '') FROM jobs"
)

// once returns o on the first attempt and an ack on later ones.
func once(o settle.Outcome) func(*settle.Delivery) settle.Outcome {
	return func(d *settle.Delivery) settle.Outcome {
		if d.Attempt == 1 {
			return o
		}
		return settle.Ack()
	}
}

// An ack commits the handler's writes together with the settlement. Every other outcome rolls them
// back and is still applied.
func TestTransactionalOutcomes(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	boom := errors.New("boom")
	first := func(do func(context.Context, *sql.Tx) error) txHandler {
		return func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			if d.Attempt == 1 {
				_ = write(ackIt)(ctx, tx, d)
				if err := do(ctx, tx); err != nil {
					return settle.Retry(err)
				}
				return settle.Ack()
			}
			return write(ackIt)(ctx, tx, d)
		}
	}
	for _, c := range []struct {
		name    string
		handler txHandler
		entries string
		jobs    string
	}{
		{"ack", write(ackIt), "a/1", ""},
		{"drop", write(once(settle.Drop(boom))), "", ""},
		{"dead-letter", write(once(settle.DeadLetter(boom))), "", "main.dead 2 boom"},
		{"retry, then ack", write(once(settle.Retry(boom))), "a/2", ""},
		{"a delayed retry, then ack", write(once(settle.RetryAfter(10*time.Millisecond, boom))), "a/2", ""},
		{"retries up to the cap", write(func(*settle.Delivery) settle.Outcome { return settle.Retry(boom) }), "", "main.dead 4 boom"},
		{"a statement that fails, then ack", first(func(ctx context.Context, tx *sql.Tx) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO ledger VALUES ('a/1')")
			return err
		}), "a/2", ""},
		{"a rollback of the handler's own", first(func(_ context.Context, tx *sql.Tx) error { return tx.Rollback() }), "a/2", ""},
		{"a context that ends in a statement", first(func(ctx context.Context, tx *sql.Tx) error {
			ctx, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
			defer cancel()
			_, err := tx.ExecContext(ctx, "DO SLEEP(10)")
			return err
		}), "a/2", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			eachLedger(t, func(t *testing.T, db *DB, q *Queue) {
				sqltest.Publish(t, q.Queue, "a")
				stop := handleTx(t, q, c.handler, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
				sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
				require.NoError(t, stop())
				assert.Equal(t, c.entries, sqltest.One[string](t, &db.db, entries))
				assert.Equal(t, c.jobs, sqltest.One[string](t, &db.db, rest))
			})
		})
	}
}

// A deadlock rolls back the handler's transaction. The handler ignores the error, writes again and
// acks. That write must not be autocommitted, and the message is redelivered.
func TestAHandlerWhoseTransactionEndedByADeadlock(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Exec(t, &db.db, "CREATE TABLE account (id INT PRIMARY KEY, v INT)")
		sqltest.Exec(t, &db.db, "INSERT INTO account VALUES (1, 0), (2, 0)")
		sqltest.Publish(t, q.Queue, "a")
		var deadlocks atomic.Int64
		stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			if d.Attempt > 1 {
				return write(ackIt)(ctx, tx, d)
			}
			_, err := tx.ExecContext(ctx, "UPDATE account SET v = v + 1 WHERE id = 1")
			if err != nil {
				return settle.DeadLetter(err)
			}
			other, err := db.SQL().BeginTx(ctx, nil)
			if err != nil {
				return settle.DeadLetter(err)
			}
			defer other.Rollback()
			for range 20 { // the server rolls back the transaction that wrote less
				if _, err := other.ExecContext(ctx, "INSERT INTO ledger VALUES (UUID())"); err != nil {
					return settle.DeadLetter(err)
				}
			}
			_, err = other.ExecContext(ctx, "UPDATE account SET v = v + 100 WHERE id = 2")
			if err != nil {
				return settle.DeadLetter(err)
			}
			waited := make(chan error, 1)
			go func() {
				_, err := other.ExecContext(ctx, "UPDATE account SET v = v + 100 WHERE id = 1")
				waited <- err
			}()
			_, err = tx.ExecContext(ctx, "UPDATE account SET v = v + 1 WHERE id = 2")
			if errorNumber(err) == erDeadlock {
				deadlocks.Add(1)
			}
			if err := <-waited; err != nil {
				return settle.DeadLetter(err)
			}
			_ = other.Rollback()
			_, _ = tx.ExecContext(ctx, "INSERT INTO ledger VALUES ('after the deadlock')")
			return settle.Ack()
		}, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.EqualValues(t, 1, deadlocks.Load())
		assert.Equal(t, "a/2", sqltest.One[string](t, &db.db, entries))
		assert.Equal(t, 0, sqltest.One[int](t, &db.db, "SELECT SUM(v) FROM account"))
		assert.Empty(t, sqltest.One[string](t, &db.db, rest))
	})
}

// When a handler times out, its running query is killed on the server, so that the retry does not
// wait for it.
func TestHandleTx_TimeoutKillsRunningQuery(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q.Queue, "a")
		stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			if d.Attempt > 1 {
				return write(ackIt)(context.WithoutCancel(ctx), tx, d) // the Timeout is not meant for this attempt
			}
			_, err := tx.ExecContext(ctx, "DO SLEEP(600)") // longer than the test waits
			return settle.Retry(err)
		}, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead", Timeout: 500 * time.Millisecond})
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.Regexp(t, "^a/[23]$", sqltest.One[string](t, &db.db, entries), "with RowLock, the row may be redelivered before its attempt is counted")
		sqltest.Eventually(t, &db.db, 0, "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND INFO LIKE 'DO SLEEP%'")
	})
}

func TestASessionClosesOverAnOpenTransaction(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.CloseWithOpenTx(t, q.Queue, func(then func(*settle.Delivery) settle.Outcome) (settle.Source, settle.Handler) {
			return transactional(q, write(then))
		})
		assert.Empty(t, sqltest.One[string](t, &db.db, entries))
		require.Eventually(t, func() bool { return db.SQL().Stats().InUse == 0 }, deadline, time.Millisecond, "a connection is left behind")
	})
}

// A handler that loses its lease is cancelled with ErrLeaseLost and rolled back. Its worker
// continues with the next message.
func TestAHandlerThatLosesItsLease(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		onFakeClock(t, newTestDB(t, s).dsn, func(t *testing.T, db *DB) {
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Second}))
			sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry VARCHAR(40) PRIMARY KEY)")
			sqltest.Publish(t, q.Queue, "a", "b", "c")
			var lost atomic.Int64
			stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				out := write(ackIt)(ctx, tx, d)
				if d.Attempt == 1 {
					sqltest.Exec(t, &db.db, "UPDATE jobs SET locked_until = NULL, attempt = attempt + 1 WHERE id = "+d.ID)
					<-ctx.Done()
					if errors.Is(context.Cause(ctx), settle.ErrLeaseLost) {
						lost.Add(1)
					}
				}
				return out
			}, settle.Options{MaxAttempts: 9, DeadLetter: "main.dead"})
			sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
			require.NoError(t, stop())
			assert.EqualValues(t, 3, lost.Load())
			assert.Equal(t, "a/3 b/3 c/3", sqltest.One[string](t, &db.db, entries), "the writes of the first attempts must be rolled back")
			require.Eventually(t, func() bool { return db.SQL().Stats().InUse == 0 }, deadline, time.Millisecond, "a connection is left behind")
		})
	})
}

// A message published in a transaction is visible only after the commit.
func TestPublishInATransaction(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		for _, commit := range []bool{false, true} {
			tx, err := db.SQL().BeginTx(t.Context(), nil)
			require.NoError(t, err)
			require.NoError(t, q.In(tx).Publish(t.Context(), settle.Message{Body: []byte("a?b'; --"), Key: "k", Headers: settle.Headers{"n": int64(1)}}))
			assert.Zero(t, sqltest.One[int](t, &db.db, sqltest.Queued))
			if !commit {
				require.NoError(t, tx.Rollback())
				continue
			}
			require.NoError(t, tx.Commit())
			q.Wake()
		}
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		assert.Equal(t, "a?b'; --", string(d.Body))
		assert.Equal(t, "k", d.Key)
		assert.Equal(t, settle.Headers{"n": int64(1)}, d.Headers)
		require.NoError(t, sqltest.Settle(c, d, ack))
	})
}

// A handler's transaction stays usable after one of its queries times out, so the handler can still
// ack.
func TestHandleTx_SurvivesAQueryTimeout(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLedger(t, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q.Queue, "a")
		stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			out := write(ackIt)(ctx, tx, d)
			for _, args := range [][]any{nil, {600}} { // as text and prepared
				query := "DO SLEEP(600)"
				if args != nil {
					query = "DO SLEEP(?)"
				}
				short, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
				_, err := tx.ExecContext(short, query, args...)
				cancel()
				if !errors.Is(err, context.DeadlineExceeded) {
					return settle.DeadLetter(fmt.Errorf("the error is %w", err))
				}
			}
			return out
		}, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.Equal(t, "a/1", sqltest.One[string](t, &db.db, entries))
		assert.Empty(t, sqltest.One[string](t, &db.db, rest))
	})
}

// The server rejects both the ack and the deferral for a while. The message must not use up an
// attempt.
func TestHandleTx_ReadOnlyServerUsesNoAttempt(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	eachServer(t, func(t *testing.T, s services.Service) {
		onFakeClock(t, newTestDB(t, s).dsn, func(t *testing.T, db *DB) {
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 3 * time.Second}))
			sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry VARCHAR(40) PRIMARY KEY)")
			sqltest.Publish(t, q.Queue, "a")
			events := []string{"UPDATE", "DELETE"}
			var calls atomic.Int64
			var readOnly atomic.Bool
			stop := handleTx(t, q, write(func(*settle.Delivery) settle.Outcome {
				if calls.Add(1) == 1 {
					for _, event := range events { // imitates read_only, which would affect the whole server
						sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE TRIGGER no_%s BEFORE %[1]s ON jobs FOR EACH ROW SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = %d, MESSAGE_TEXT = 'read-only'", event, erReadOnly))
					}
					readOnly.Store(true)
				}
				return settle.Ack()
			}), settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
			require.Eventually(t, readOnly.Load, deadline, time.Millisecond)
			time.Sleep(500 * time.Millisecond)
			for _, event := range slices.Backward(events) { // in this order, so that the ack is never the only rejected write
				sqltest.Exec(t, &db.db, "DROP TRIGGER no_"+event)
			}
			sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
			require.NoError(t, stop())
			assert.Equal(t, "a/1", sqltest.One[string](t, &db.db, entries))
		})
	})
}

// A handler stays idle past wait_timeout on every attempt. Its message is dead-lettered at
// MaxAttempts.
func TestAHandlerThatIsIdleForTooLong(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: time.Minute}))
		sqltest.Publish(t, q.Queue, "a")
		stop := handleTx(t, q, func(ctx context.Context, tx *sql.Tx, _ *settle.Delivery) settle.Outcome {
			var session int64
			assert.NoError(t, tx.QueryRowContext(ctx, "SELECT CONNECTION_ID()").Scan(&session))
			_, err := tx.ExecContext(ctx, "SET SESSION wait_timeout = 1")
			assert.NoError(t, err)
			sqltest.Eventually(t, &db.db, 0, "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE ID = ?", session)
			return settle.Ack()
		}, settle.Options{MaxAttempts: 2, DeadLetter: "main.dead"})
		sqltest.Eventually(t, &db.db, "main.dead", "SELECT queue FROM jobs")
		require.NoError(t, stop())
	})
}

// A savepoint set before the handler gets the transaction, as after a repeated claim, still exists
// afterwards.
func TestSavepointsOutliveTheHandler(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{})
		conn, err := db.tx.DB.Conn(t.Context())
		require.NoError(t, err)
		defer conn.Close() //nolint:errcheck // the database is dropped after the test
		tx, err := conn.Begin(t.Context())
		require.NoError(t, err)
		require.NoError(t, tx.Batch(t.Context(), []engine.Step{{SQL: "SAVEPOINT settle_handler"}}))
		_, err = tx.Native().(*sql.Tx).ExecContext(t.Context(), "DO 1")
		require.NoError(t, err)
		_, err = tx.Exec(t.Context(), "ROLLBACK TO SAVEPOINT settle_handler")
		assert.NoError(t, err)
		require.NoError(t, tx.Rollback(t.Context()))
	})
}

// Another database has a table with the same name. A handler that switches to it with USE still
// acks its own message, and no row of the other table is claimed. In(tx).Publish on a transaction of the
// other database writes to the queue's table.
func TestAnotherDatabaseWithATableOfThatName(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		other := testDB{dsn: strings.Replace(h.dsn, h.name, h.name+"_other", 1), name: h.name + "_other"}
		sqltest.Exec(t, &db.db, "CREATE DATABASE "+other.name)
		t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP DATABASE "+other.name) })
		theirs := other.open(t, Options{})
		sqltest.Publish(t, newQueue(t, theirs, q.Table()), "theirs")
		tx, err := theirs.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		require.NoError(t, q.In(tx).Publish(t.Context(), settle.Message{Body: []byte("a")}, settle.Message{Body: []byte("b")}))
		require.NoError(t, tx.Commit())
		sqltest.Publish(t, q, "c")
		var handled atomic.Int64
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			HandleTx(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				handled.Add(1)
				assert.NotEqual(t, "theirs", string(d.Body))
				if _, err := tx.ExecContext(ctx, "USE "+other.name); err != nil {
					return settle.Retry(err)
				}
				return settle.Ack()
			}, settle.Options{Workers: 1})
		})
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		require.NoError(t, stop())
		assert.EqualValues(t, 3, handled.Load())
		assert.Equal(t, 1, sqltest.One[int](t, &theirs.db, sqltest.Queued))
	})
}

// Lock names must not change, because older versions may run alongside this one.
func TestLockNames_AreStableAcrossVersions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		large := testDB{dsn: strings.Replace(h.dsn, h.name, h.name+"_Other", 1), name: h.name + "_Other"}
		sqltest.Exec(t, &h.open(t, Options{}).db, "CREATE DATABASE "+large.name)
		t.Cleanup(func() { sqltest.Exec(t, &h.open(t, Options{}).db, "DROP DATABASE "+large.name) })
		for _, h := range []testDB{h, large} {
			db := h.open(t, Options{})
			advisory := sqlq.Standard("jobs", "main")
			fifo := sqlq.Standard("jobs", "main")
			advisory.Form = sqlq.AdvisoryLock{Key: "jobs-{queue}"}
			fifo.FIFO = true
			fifo.Priority = ""
			for name, table := range map[string]sqlq.Table{
				"key/jobs-main":  advisory,
				"fifo/jobs/main": fifo,
			} {
				q := newQueue(t, db, table)
				sqltest.Publish(t, q, "a")
				holder, err := db.SQL().Conn(t.Context())
				require.NoError(t, err)
				lock := func(do string) {
					_, err := holder.ExecContext(t.Context(), "DO "+do, "/"+name)
					require.NoError(t, err)
				}
				lock("GET_LOCK(CONCAT('settle:', SHA2(CONCAT(DATABASE(), ?), 224)), 0)")
				c := sqltest.Open(t, q, settle.Registration{})
				sqltest.RequireNoDelivery(t, c, h.name+" "+name)
				lock("RELEASE_LOCK(CONCAT('settle:', SHA2(CONCAT(DATABASE(), ?), 224)))")
				require.NoError(t, holder.Close())
				require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
			}
		}
	})
}

// sharedTx adapts HandleTx on q to the shared tests.
func sharedTx(q *Queue) sqltest.HandleInTx {
	return func(rt *settle.Runtime, h sqltest.TxHandler, o settle.Options) {
		HandleTx(rt, q, func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
			return h(ctx, Tx(tx), d)
		}, o)
	}
}
