package postgres

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// If the wait for a synchronous standby is cancelled, the commit exists only on the primary. A test
// cannot make the server wait, so this one injects the server's warning.
func TestPublish_CancelledStandbyWaitIsUnconfirmed(t *testing.T) {
	db := fresh(t, Options{})
	steps := func(routine string) []engine.Step {
		return []engine.Step{{SQL: "SELECT 1", Rows: func(r engine.Rows) error {
			db.pool.Config().ConnConfig.OnNotice(r.(rows).Conn().PgConn(), &pgconn.Notice{Severity: "WARNING", Routine: routine})
			return nil
		}}}
	}
	err := db.db.Durable.Batch(t.Context(), steps("SyncRepWaitForLSN"))
	require.ErrorIs(t, err, settle.ErrUnconfirmed)
	assert.True(t, driver.IsUnsure(err))
	require.NoError(t, db.db.Durable.Batch(t.Context(), steps("exec_stmt_raise")), "another notice, on the same connection")
	require.NoError(t, db.db.DB.Batch(t.Context(), steps("SyncRepWaitForLSN")), "a settlement that is lost with the primary only causes a redelivery")
	require.NoError(t, db.db.Durable.Batch(t.Context(), steps("")))
}

func TestCommit_CancelledStandbyWaitIsUnconfirmed(t *testing.T) {
	db := fresh(t, Options{})
	err := db.db.Commit(t.Context(), func(ex engine.Execer) error {
		db.pool.Config().ConnConfig.OnNotice(ex.(*tx).c.native.PgConn(), &pgconn.Notice{Severity: "WARNING", Routine: "SyncRepWaitForLSN"})
		return nil
	})
	require.ErrorIs(t, err, settle.ErrUnconfirmed)
	require.NoError(t, db.db.Commit(t.Context(), func(engine.Execer) error { return nil }))
}

// waitAtCommit makes an insert into jobs behave as with an unavailable synchronous standby: its commit
// waits until it is cancelled, and then succeeds.
const waitAtCommit = `CREATE FUNCTION wait() RETURNS trigger LANGUAGE plpgsql AS
	$$BEGIN PERFORM pg_sleep(3600); RETURN NULL; EXCEPTION WHEN query_canceled THEN RETURN NULL; END$$;
	CREATE CONSTRAINT TRIGGER wait AFTER INSERT ON jobs INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION wait()`

func TestCommit_FailsIfItsContextEndsWhileItWaits(t *testing.T) {
	t.Parallel()
	const insert = "INSERT INTO jobs (queue, payload) VALUES ('main', '')"
	for name, write := range map[string]func(context.Context, *testing.T, home, *DB) error{
		"pgx": func(ctx context.Context, _ *testing.T, _ home, db *DB) error {
			return pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error {
				return db.Queue(sqlq.Standard("jobs", "main")).In(tx).Publish(ctx, settle.Message{})
			})
		},
		"database/sql": func(ctx context.Context, t *testing.T, _ home, db *DB) error {
			tx, err := db.SQL().BeginTx(ctx, nil)
			require.NoError(t, err)
			_, err = tx.ExecContext(ctx, insert)
			require.NoError(t, err)
			return tx.Commit()
		},
		"autocommit after a handler": func(ctx context.Context, t *testing.T, _ home, db *DB) error {
			tx, err := db.HandlerTx(ctx)
			require.NoError(t, err)
			require.NoError(t, tx.Rollback())
			_, err = db.Pool().Exec(ctx, insert)
			return err
		},
		"handler": func(ctx context.Context, t *testing.T, _ home, db *DB) error {
			begun, err := db.HandlerTx(ctx)
			require.NoError(t, err)
			defer func() { _ = begun.Rollback() }()
			_, err = begun.Native.Exec(ctx, insert)
			require.NoError(t, err)
			return begun.Exec.(*tx).Commit(ctx, nil, nil)
		},
		"wrapped pool that cancels": func(ctx context.Context, t *testing.T, h home, _ *DB) error {
			config := parseConfig(t, h.url)
			config.ConnConfig.BuildContextWatcherHandler = func(c *pgconn.PgConn) ctxwatch.Handler {
				return &pgconn.CancelRequestContextWatcherHandler{Conn: c, DeadlineDelay: deadline}
			}
			err := wrapConfig(t, config, Options{Logger: sqltest.Quiet}).Queue(sqlq.Standard("jobs", "main")).Publish(ctx, settle.Message{})
			assert.ErrorIs(t, err, settle.ErrUnconfirmed)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "pgx" && name != "handler" {
				services.Extended(t)
			}
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{Logger: sqltest.Quiet})
			sqltest.Create(t, &db.db, sqlq.Standard("jobs", "main"))
			sqltest.Exec(t, &db.db, waitAtCommit)
			ctx, cancel := context.WithCancel(t.Context())
			go func() {
				defer cancel()
				sqltest.Eventually(t, &db.db, 1, "SELECT count(*) FROM pg_stat_activity WHERE application_name = $1 AND wait_event = 'PgSleep'", h.schema)
			}()
			assert.Error(t, write(ctx, t, h, db))
		})
	}
}

func TestHandlerTx_SurvivesACancelledStatement(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	begun, err := db.HandlerTx(t.Context())
	require.NoError(t, err)
	defer func() { _ = begun.Rollback() }()
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		defer cancel()
		sqltest.Eventually(t, &db.db, 1, "SELECT count(*) FROM pg_stat_activity WHERE application_name = $1 AND wait_event = 'PgSleep'", h.schema)
	}()
	_, err = begun.Native.Exec(ctx, "SELECT pg_sleep(3600)")
	require.Error(t, err)
	assert.False(t, begun.Native.Conn().IsClosed())
}
