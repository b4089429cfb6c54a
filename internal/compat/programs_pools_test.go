package compat

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/postgres"
)

// wrapPool wraps a pool of dsn after edit has changed its configuration.
func wrapPool(t *testing.T, dsn string, edit func(*pgxpool.Config)) (*postgres.DB, *pgxpool.Pool) {
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	edit(config)
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := postgres.Wrap(pool, postgres.Options{Logger: sqltest.Quiet})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db, pool
}

// The steps' pool logs in as a user without privileges, and its hook selects a role that has them.
func TestStepTx_RunsOnAPoolOfAnotherUser(t *testing.T) {
	dsn := sqltest.NewDatabase(t, sqltest.Postgres)
	db, _ := wrapPool(t, dsn, func(c *pgxpool.Config) {
		c.PrepareConn = func(context.Context, *pgx.Conn) (bool, error) { return true, nil }
	})
	login := sqltest.One[string](t, db.Database(), "SELECT current_schema()") + "_login"
	writer := login + "_writer"
	sqltest.Exec(t, db.Database(), "CREATE ROLE "+writer+" IN ROLE pg_read_all_data, pg_write_all_data")
	sqltest.Exec(t, db.Database(), "CREATE ROLE "+login+" LOGIN NOINHERIT PASSWORD 'secret' IN ROLE "+writer)
	t.Cleanup(func() { sqltest.Exec(t, db.Database(), "DROP ROLE "+login+", "+writer) })
	steps, _ := wrapPool(t, dsn, func(c *pgxpool.Config) {
		c.ConnConfig.User = login
		c.ConnConfig.Password = "secret"
		c.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error {
			_, err := conn.Exec(ctx, "SET ROLE "+writer)
			return err
		}
	})

	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	require.NoError(t, a.Migrate(t.Context()))
	task.Work(a.Router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
		_, err := job.StepTx(ctx, steps, "write", func(context.Context, pgx.Tx) (bool, error) { return true, nil })
		return err
	})
	queue := a.Queue("main", 1)
	id, err := task.Enqueue(t.Context(), queue, "one step", job.AttemptLimit(1))
	require.NoError(t, err)
	defer start(t, a.Run)()
	_, err = job.Wait[struct{}](t.Context(), queue, id)
	assert.NoError(t, err)
}
