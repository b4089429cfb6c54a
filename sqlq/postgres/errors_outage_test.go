package postgres

import (
	"context"
	"errors"
	"net"
	"net/url"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/dberr"
)

// eachPoolConstructor runs a test on a wrapped pool of NewWithConfig, and on one of New2.
func eachPoolConstructor(t *testing.T, dsn string, hooks pgxpool.Options, o Options, test func(*testing.T, *DB)) {
	config, err := pgxpool.ParseConfig(dsn)
	require.NoError(t, err)
	config.PrepareConn = hooks.PrepareConn
	config.AfterConnect = hooks.AfterConnect
	config.ConnConfig.OnNotification = hooks.Connection.OnNotification
	if hooks.Connection.DialFunc != nil {
		config.ConnConfig.DialFunc = hooks.Connection.DialFunc
		config.ConnConfig.LookupFunc = hooks.Connection.LookupFunc
	}
	for name, open := range map[string]func() (*pgxpool.Pool, error){
		"NewWithConfig": func() (*pgxpool.Pool, error) { return pgxpool.NewWithConfig(t.Context(), config) },
		"New2":          func() (*pgxpool.Pool, error) { return pgxpool.New2(t.Context(), dsn, hooks) },
	} {
		t.Run(name, func(t *testing.T) {
			pool, err := open()
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			db, err := Wrap(pool, o)
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			test(t, db)
		})
	}
}

func TestUnavailable_SeparatesOutagesFromSettingsAndHooks(t *testing.T) {
	server, err := url.Parse(services.URL(t, services.Postgres))
	require.NoError(t, err)
	addresses := map[string][]string{"up": {"127.0.0.1"}, "down": {"::1"}, "dual": {"::1", "127.0.0.1"}}
	network := pgconn.ConnectOptions2{
		LookupFunc: func(_ context.Context, host string) ([]string, error) {
			if addresses[host] == nil {
				return nil, errors.New("no healthy instance")
			}
			return addresses[host], nil
		},
		DialFunc: func(ctx context.Context, _, address string) (net.Conn, error) {
			if strings.HasPrefix(address, "[::1]") {
				return nil, errors.New("the tunnel is down")
			}
			return new(net.Dialer).DialContext(ctx, "tcp", server.Host)
		},
	}
	refusal := errors.New("unknown tenant")
	prepare := func(err error) pgxpool.Options {
		return pgxpool.Options{PrepareConn: func(context.Context, *pgx.Conn) (bool, error) { return false, err }}
	}
	for name, c := range map[string]struct {
		settings string
		hooks    pgxpool.Options
		outage   bool
	}{
		"TLS mismatch":                {settings: "host=up sslmode=verify-full"},
		"TLS mismatch on one address": {settings: "host=dual sslmode=verify-full"},
		"PrepareConn fails":           {settings: "host=up", hooks: prepare(refusal)},
		"PrepareConn rejects all":     {settings: "host=up pool_max_conns=1", hooks: prepare(nil)},
		"AfterConnect fails":          {settings: "host=up", hooks: pgxpool.Options{AfterConnect: func(context.Context, *pgx.Conn) error { return refusal }}},
		"PrepareConn is disconnected": {settings: "host=up", hooks: prepare(pgconn.ErrConnClosed), outage: true},
		"dialer fails":                {settings: "host=down", outage: true},
		"resolver fails":              {settings: "host=gone", outage: true},
		"another host is down":        {settings: "host=down,up sslmode=verify-full", outage: true},
		"no host has the role":        {settings: "host=dual sslmode=prefer target_session_attrs=standby", outage: true},
	} {
		t.Run(name, func(t *testing.T) {
			c.hooks.Connection.ConnectOptions2 = network
			dsn := c.settings + " user=settle password=settle dbname=" + server.Path[1:]
			eachPoolConstructor(t, dsn, c.hooks, Options{}, func(t *testing.T, db *DB) {
				_, err := db.Queue(sqlq.Jobs("jobs", "main")).Get(t.Context(), "1")
				require.Error(t, err)
				assert.Equal(t, c.outage, db.db.Unavailable(err), "%v", err)
				assert.Equal(t, !strings.HasPrefix(name, "TLS mismatch"), dberr.Classify(dialect{}, err).Retryable(), "%v", err)
			})
		})
	}
}

func TestUnavailable_ReadsThePoolersMessage(t *testing.T) {
	db := engine.Database{Dialect: dialect{}}
	for message, want := range map[string]bool{"SSL required": false, "SASL authentication failed": false, "query_wait_timeout": true, "server conn crashed?": true} {
		assert.Equal(t, want, db.Unavailable(&pgconn.PgError{Severity: "FATAL", Code: "08P01", Message: message}), message)
	}
}
