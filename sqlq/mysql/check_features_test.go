package mysql

import (
	"bytes"
	"context"
	"database/sql"
	"net"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// rewritingConn replaces a text with another of the same length, in both directions.
type rewritingConn struct {
	net.Conn
	from, to []byte
}

func (c rewritingConn) Write(p []byte) (int, error) {
	return c.Conn.Write(bytes.ReplaceAll(p, c.from, c.to))
}

func (c rewritingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	copy(p, bytes.ReplaceAll(p[:n], c.from, c.to))
	return n, err
}

func TestOpen_RejectsAServerThatOnlyResemblesMySQL(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			dsn := sqltest.NewDatabase(t, kind)
			db, err := Open(dsn, Options{})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			table := sqlq.Standard("jobs", "main")
			sqltest.Open(t, sqltest.Create(t, db.Database(), table), settle.Registration{})
			version := sqltest.One[string](t, db.Database(), "SELECT @@version")
			tidb := "8-TiDB" + strings.Repeat(" ", len(version)-len("8-TiDB"))

			for _, c := range []struct{ from, to, want string }{
				{"JSON_TABLE", "JSON_TABLX", "cannot run JSON_TABLE"},
				{"SKIP LOCKED", "SKIP LOCKEX", "or SKIP LOCKED"},
				{version, tidb, "TiDB is not supported"},
			} {
				config, err := mysql.ParseDSN(dsn)
				require.NoError(t, err)
				config.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
					conn, err := new(net.Dialer).DialContext(ctx, network, address)
					return rewritingConn{conn, []byte(c.from), []byte(c.to)}, err
				}
				connector, err := mysql.NewConnector(config)
				require.NoError(t, err)
				pool := sql.OpenDB(connector)
				t.Cleanup(func() { assert.NoError(t, pool.Close()) })
				wrapped, err := Wrap(pool, Options{})
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, wrapped.Close()) })

				rejection := sqltest.OpenError(t, wrapped.Queue(table), settle.Registration{})
				assert.ErrorContains(t, rejection, c.want)
				assert.False(t, rejection.Transient)
			}
		})
	}
}
