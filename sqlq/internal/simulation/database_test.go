package simulation

import (
	"context"
	"crypto/rand"
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// A database is a migrated schema that is private to one simulation.
type database struct {
	fakeclock.Schema
	name   string // of the schema
	config *pgxpool.Config
	table  sqlq.Table
}

// newDatabase creates a schema that is dropped when the test ends. Call it outside the bubble, because a
// migration can wait for other tests in real time.
func newDatabase(t *testing.T, f form) database {
	ctx := context.Background()
	schema := "simulation_" + strings.ToLower(rand.Text())
	url := services.URL(t, services.Postgres)
	config, err := pgxpool.ParseConfig(url)
	require.NoError(t, err)
	config.MaxConns = 16 // as in postgres.Open
	owner, err := pgxpool.New(ctx, url)
	require.NoError(t, err)
	t.Cleanup(owner.Close)
	_, err = owner.Exec(ctx, "CREATE SCHEMA "+schema+" CREATE TABLE effects (job integer NOT NULL, name text NOT NULL)")
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := owner.Exec(ctx, "DROP SCHEMA "+schema+" CASCADE")
		require.NoError(t, err)
	})
	d := database{Schema: fakeclock.Install(t, url, schema), name: schema, config: config, table: tableOf(f, schema)}

	d.Use(config.ConnConfig)
	pool, err := pgxpool.NewWithConfig(ctx, config.Copy())
	require.NoError(t, err)
	defer pool.Close()
	quiet := slog.New(slog.DiscardHandler)
	db, err := postgres.Wrap(pool, postgres.Options{Logger: quiet})
	require.NoError(t, err)
	require.NoError(t, app.New(db, app.Config{Table: d.table, Logger: quiet}).Migrate(ctx))
	require.NoError(t, db.Close())
	return d
}

// tableOf returns the app's table for a form. Advisory locks are named after the schema.
func tableOf(f form, schema string) sqlq.Table {
	table := sqlq.Standard("jobs", "")
	switch f {
	case lease:
		return sqlq.Jobs("jobs", "")
	case customRenew:
		table.Statements.Renew = `UPDATE jobs SET locked_until = CAST(:next_token AS timestamptz)
			WHERE id = :id AND attempt = :attempt AND locked_until = :token`
	case rowLock:
		table.Form = sqlq.RowLock{}
	case advisoryLock:
		table.Form = sqlq.AdvisoryLock{Key: schema + "-{id}"}
	}
	return table
}

// newConfig returns a configuration whose connections follow a clock, and are subject to f.
func (d database) newConfig(c *fakeclock.Clock, f fakeclock.Fault) *pgxpool.Config {
	config := d.config.Copy()
	c.Attach(config.ConnConfig, f)
	return config
}

// wrap returns a DB on a new pool, and closes both when the test ends. postgres.Open cannot take a dialer.
func wrap(t *testing.T, config *pgxpool.Config) *postgres.DB {
	return wrapWith(t, config, postgres.Options{})
}

// wrapWith is like wrap, with options.
func wrapWith(t *testing.T, config *pgxpool.Config, o postgres.Options) *postgres.DB {
	pool, err := pgxpool.NewWithConfig(context.Background(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	db, err := postgres.Wrap(pool, o)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}
