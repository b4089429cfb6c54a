package mysql

import (
	"context"
	"database/sql"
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

// eachSharedPool runs a test on wrapped pools of one connection, in a database that also has the table users.
func eachSharedPool(t *testing.T, test func(*testing.T, wrappedSite, *DB)) {
	eachWrapping(t, func(t *testing.T, s wrappedSite) {
		sqltest.Exec(t, &s.owner.db, "CREATE TABLE users (id int)")
		test(t, s, s.oneSession(t, s.dsn).db)
	})
}

func execOn(t *testing.T, pool *sql.DB, statements ...string) {
	t.Helper()
	for _, text := range statements {
		_, err := pool.ExecContext(t.Context(), text)
		require.NoError(t, err, text)
	}
}

// assertLeavesTransactionOpen calls operation in a transaction that the application has begun with a
// statement. The application must still be able to commit it, or to roll it back.
func assertLeavesTransactionOpen(t *testing.T, owner *DB, pool *sql.DB, name string, operation func() error) {
	t.Helper()
	for _, begin := range []string{"BEGIN", "SET autocommit = 0"} {
		for end, want := range map[string]int{"COMMIT": 1, "ROLLBACK": 0} {
			execOn(t, pool, "DELETE FROM users", begin, "INSERT INTO users VALUES (1)")
			err := operation()
			assert.ErrorContains(t, err, "BeginTx", "%s after %s", name, begin)
			assert.False(t, settle.IsPermanent(err), name)
			execOn(t, pool, end, "SET autocommit = 1")
			assert.Equal(t, want, sqltest.One[int](t, &owner.db, "SELECT count(*) FROM users"), "%s between %s and %s", name, begin, end)
		}
	}
}

func TestWrap_LeavesTheApplicationsTransactionAlone(t *testing.T) {
	t.Parallel()
	eachSharedPool(t, func(t *testing.T, s wrappedSite, db *DB) {
		ctx := t.Context()
		q := db.Queue(leasedJobs())
		sqltest.Publish(t, q, "a")
		for name, operation := range map[string]func() error{
			"publish":       func() error { return q.Publish(ctx, settle.Message{}) },
			"first publish": func() error { return db.Queue(leasedJobs()).Publish(ctx, settle.Message{}) },
			"unique":        func() error { return q.Publish(ctx, settle.Message{Unique: settle.Unique{Key: "k"}}) },
			"cancel":        func() error { return q.Cancel(ctx, "1") },
			"get":           func() error { _, err := q.Get(ctx, "1"); return err },
			"purge":         func() error { _, err := q.Purge(ctx, 0); return err },
			"migrate":       func() error { return db.Migrate(ctx, db.Queue(sqlq.Standard("other", "main")).Migrations()) },
			"transaction":   func() error { return db.db.Commit(ctx, func(engine.Execer) error { return nil }) },
			"handler":       func() error { return beginAndRollBack(ctx, db) },
		} {
			assertLeavesTransactionOpen(t, s.owner, db.SQL(), name, operation)
		}
		assert.Equal(t, 1, s.committed(t, "processed_at IS NULL"))
	})
}

func beginAndRollBack(ctx context.Context, db *DB) error {
	tx, err := db.HandlerTx(ctx)
	if err != nil {
		return err
	}
	return tx.Rollback()
}

func TestOpen_HandlersLeaveTheApplicationsTransactionAlone(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := openFresh(t, s, Options{MaxConns: 1})
		sqltest.Exec(t, &db.db, "CREATE TABLE users (id int)")
		assertLeavesTransactionOpen(t, db, db.SQL(), "handler", func() error { return beginAndRollBack(t.Context(), db) })
	})
}

func TestWrap_ConsumersLeaveTheApplicationsTransactionAlone(t *testing.T) {
	t.Parallel()
	eachSharedPool(t, func(t *testing.T, s wrappedSite, db *DB) {
		db.SQL().SetMaxOpenConns(3)
		db.SQL().SetMaxIdleConns(3)
		q := db.Queue(leasedJobs())
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		onEveryConn := func(statements ...string) {
			for range 3 {
				conn, err := db.SQL().Conn(t.Context())
				require.NoError(t, err)
				defer conn.Close()
				for _, text := range statements {
					_, err = conn.ExecContext(t.Context(), text)
					require.NoError(t, err)
				}
			}
		}
		onEveryConn("BEGIN", "INSERT INTO users VALUES (1)")
		assert.ErrorContains(t, sqltest.SettleOnce(c, ack, d)[0], "BeginTx")
		onEveryConn("COMMIT")
		assert.Equal(t, 3, sqltest.One[int](t, &s.owner.db, "SELECT count(*) FROM users"))
		require.NoError(t, sqltest.Settle(c, d, ack))
	})
}

// A reply with an error has no status, so the driver does not learn what a failed statement has done.
func TestWrap_FindsATransactionThatAFailedStatementHasBegun(t *testing.T) {
	t.Parallel()
	eachSharedPool(t, func(t *testing.T, s wrappedSite, db *DB) {
		execOn(t, s.owner.SQL(), "CREATE PROCEDURE begins() BEGIN START TRANSACTION; INSERT INTO users VALUES (1); SIGNAL SQLSTATE '45000'; END")
		q := db.Queue(leasedJobs())
		sqltest.Publish(t, q, "a")
		for name, operation := range map[string]func() error{
			"publish":     func() error { return q.Publish(t.Context(), settle.Message{}) },
			"transaction": func() error { return db.db.DB.Batch(t.Context(), []engine.Step{{SQL: "DO 1"}}) },
			"handler":     func() error { return beginAndRollBack(t.Context(), db) },
		} {
			execOn(t, db.SQL(), "DELETE FROM users")
			_, err := db.SQL().ExecContext(t.Context(), "CALL begins()")
			require.Error(t, err)
			assert.ErrorContains(t, operation(), "BeginTx", name)
			execOn(t, db.SQL(), "COMMIT")
			assert.Equal(t, 1, sqltest.One[int](t, &s.owner.db, "SELECT count(*) FROM users"), name)
			assert.Greater(t, sqltest.One[int](t, &db.db, "SELECT @@wait_timeout"), int(time.Hour.Seconds()), name)
		}
	})
}
