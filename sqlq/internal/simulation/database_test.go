package simulation

import (
	"context"
	"crypto/rand"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// setUp creates the table that handlers write to, and the server's fake clock. The schema precedes
// pg_catalog in search_path, so its functions replace the built-in ones.
const setUp = `
CREATE TABLE effects (job integer NOT NULL, name text NOT NULL);
CREATE SEQUENCE clock;
CREATE FUNCTION statement_timestamp() RETURNS timestamptz STABLE LANGUAGE sql
	AS $$ SELECT timestamptz 'epoch' + pg_sequence_last_value('clock') * interval '1 microsecond' $$;
CREATE FUNCTION clock_timestamp() RETURNS timestamptz STABLE LANGUAGE sql AS 'SELECT statement_timestamp()';
SELECT setval('clock', 1)`

// A database is a migrated schema that is private to one simulation.
type database struct {
	config  *pgxpool.Config // uses the schema's name as its application_name
	address net.Addr
	table   sqlq.Table
}

// newDatabase creates a schema that is dropped when the test ends. Call it outside the bubble, because a
// migration can wait for other tests in real time.
func newDatabase(t *testing.T, s scenario) database {
	ctx := context.Background()
	schema := "simulation_" + strings.ToLower(rand.Text())
	config, err := pgxpool.ParseConfig(services.URL(t, services.Postgres))
	require.NoError(t, err)
	config.MaxConns = 16 // as in postgres.Open
	config.ConnConfig.RuntimeParams["search_path"] = schema + ", pg_catalog"
	config.ConnConfig.RuntimeParams["application_name"] = schema
	config.ConnConfig.TLSConfig = nil // a link reads the protocol
	config.ConnConfig.Fallbacks = nil
	d := database{config: config, table: tableOf(s.form, schema)}

	pool, err := pgxpool.NewWithConfig(ctx, config.Copy())
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	require.NoError(t, pool.AcquireFunc(ctx, func(c *pgxpool.Conn) error {
		d.address = c.Conn().PgConn().Conn().RemoteAddr()
		_, err := c.Exec(ctx, "CREATE SCHEMA "+schema+";"+setUp)
		return err
	}))
	t.Cleanup(func() {
		_, err := pool.Exec(ctx, "DROP SCHEMA "+schema+" CASCADE")
		require.NoError(t, err)
	})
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

// newConfig returns a configuration whose connections come from dial.
func (d database) newConfig(dial func() (net.Conn, error)) *pgxpool.Config {
	config := d.config.Copy()
	config.ConnConfig.DialFunc = func(context.Context, string, string) (net.Conn, error) { return dial() }
	// The resolver has global state, which must stay outside the bubble.
	config.ConnConfig.LookupFunc = func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
	return config
}

// dial opens a real connection to the server.
func (d database) dial() (net.Conn, error) { return net.Dial(d.address.Network(), d.address.String()) }
