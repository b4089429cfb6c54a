package fakeclock

import (
	"context"
	"net"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// functions replace the built-in ones, because their schema precedes pg_catalog in search_path. The
// sequence clock holds the time, and alarm the end of the latest sleep.
const functions = `
CREATE SEQUENCE clock;
CREATE SEQUENCE alarm;
CREATE FUNCTION statement_timestamp() RETURNS timestamptz STABLE LANGUAGE sql
	AS $$ SELECT timestamptz 'epoch' + pg_sequence_last_value('clock') * interval '1 microsecond' $$;
CREATE FUNCTION clock_timestamp() RETURNS timestamptz STABLE LANGUAGE sql AS 'SELECT statement_timestamp()';
CREATE FUNCTION now() RETURNS timestamptz STABLE LANGUAGE sql AS 'SELECT statement_timestamp()';
CREATE FUNCTION pg_sleep(seconds double precision) RETURNS void LANGUAGE plpgsql AS $$
	DECLARE wake bigint := pg_sequence_last_value('clock') + seconds * 1000000;
	BEGIN
		WHILE pg_sequence_last_value('clock') < wake LOOP
			PERFORM setval('alarm', wake), pg_catalog.pg_sleep(0.005);
		END LOOP;
	END $$;
SELECT setval('clock', 1), setval('alarm', 1)`

// A Schema is a schema whose time functions follow a [Clock].
type Schema struct {
	name    string
	config  *pgx.ConnConfig
	address net.Addr
}

// Install adds the time functions to an existing schema that is private to the test. Call it outside the
// bubble, and before creating tables.
func Install(t *testing.T, url, name string) Schema {
	config, err := pgx.ParseConfig(url)
	require.NoError(t, err)
	s := Schema{name: name, config: config}
	s.Use(config)
	conn, err := pgx.ConnectConfig(t.Context(), config)
	require.NoError(t, err)
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), functions)
	require.NoError(t, err)
	s.address = conn.PgConn().Conn().RemoteAddr()
	return s
}

// Use makes a configuration use the schema. Inside the bubble, call [Clock.Attach] instead.
func (s Schema) Use(config *pgx.ConnConfig) {
	config.RuntimeParams["search_path"] = s.name + ", pg_catalog"
	config.RuntimeParams["application_name"] = s.name
}

// connectThrough makes a configuration use the schema, with connections from dial.
func (s Schema) connectThrough(config *pgx.ConnConfig, dial func() (net.Conn, error)) {
	s.Use(config)
	config.TLSConfig = nil // a link reads the protocol
	config.Fallbacks = nil
	config.DialFunc = func(context.Context, string, string) (net.Conn, error) { return dial() }
	// The resolver has global state, which must stay outside the bubble.
	config.LookupFunc = func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
}

// dial opens a real connection to the server.
func (s Schema) dial() (net.Conn, error) { return net.Dial(s.address.Network(), s.address.String()) }
