package mysql

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"strings"
	"sync/atomic"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// galeraNode makes a server report a value for wsrep_on, and counts its commits. With conflicts,
// every second separate COMMIT fails.
type galeraNode struct {
	driver.Connector
	wsrep            string
	separate, joined atomic.Int64
	conflicts        atomic.Bool
}

type galeraConn struct {
	nativeConn
	node *galeraNode
}

func (n *galeraNode) Connect(ctx context.Context) (driver.Conn, error) {
	c, err := n.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return galeraConn{c.(nativeConn), n}, nil
}

func (n *galeraNode) rewrite(text string) string {
	switch {
	case strings.HasSuffix(text, "LIKE 'wsrep_on'"):
		return "SELECT 'wsrep_on', '" + n.wsrep + "'"
	case text == commit:
		if n.separate.Add(1)%2 == 1 && n.conflicts.Load() {
			return "ROLLBACK; SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213"
		}
	case strings.Contains(text, "\nCOMMIT"), strings.Contains(text, "COMMIT;"):
		n.joined.Add(1)
	}
	return text
}

func (c galeraConn) ExecContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Result, error) {
	return c.nativeConn.ExecContext(ctx, c.node.rewrite(text), args)
}

func (c galeraConn) QueryContext(ctx context.Context, text string, args []driver.NamedValue) (driver.Rows, error) {
	return c.nativeConn.QueryContext(ctx, c.node.rewrite(text), args)
}

// openGalera opens a DB whose consumers and publishers connect to a galeraNode.
func openGalera(t *testing.T, wsrep string) (*DB, *galeraNode) {
	h := newTestDB(t, services.MariaDB)
	db := h.open(t, Options{})
	config, err := mysqldriver.ParseDSN(h.dsn + "?multiStatements=true&clientFoundRows=true")
	require.NoError(t, err)
	c, err := newConnector(config, nil, &db.failover, "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	require.NoError(t, err)
	node := &galeraNode{Connector: c.inner, wsrep: wsrep}
	c.inner = node
	claims := sql.OpenDB(c)
	db.owned = append(db.owned, claims)
	db.db.DB.(*pool).db = claims
	return db, node
}

func TestGalera_SendsCommitAlone(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, form := range forms() {
		for _, wsrep := range []string{"ON", "OFF"} {
			t.Run(name+"/"+wsrep, func(t *testing.T) {
				db, node := openGalera(t, wsrep)
				q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), form))
				sqltest.Publish(t, q, "a", "b")
				c := sqltest.Open(t, q, settle.Registration{Workers: 1})
				require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], sqltest.Retry))
				assert.ElementsMatch(t, []string{"a", "b"}, sqltest.Drain(t, c, 2))
				assert.Equal(t, wsrep == "OFF", node.joined.Load() > 0, "COMMIT shares a text")
			})
		}
	}
}

func TestGalera_RetriesCommitConflicts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db, node := openGalera(t, "ON")
	q := newQueue(t, db, sqltest.LongLease())
	c := sqltest.Open(t, q, settle.Registration{Workers: 1})
	node.separate.Store(0)
	node.conflicts.Store(true)
	sqltest.Publish(t, q, "a")
	d := sqltest.Receive(t, c, 1)[0]
	assert.Equal(t, 1, d.Attempt)
	require.NoError(t, sqltest.Settle(c, d, sqltest.Ack))
	assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	assert.GreaterOrEqual(t, node.separate.Load(), int64(6), "the publish, the claim and the ack each committed twice")
}
