package failover

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// server is the SQL that sets up and disturbs one kind of database. Statements are separated by
// "; ", and NAME stands for the name of both the site's user and its schema or database. A pair
// begins and ends a fault.
type server struct {
	shared, own   services.Service
	create, drop  string
	params        string // of the paths' DSN
	changeColumns string

	readOnlySessions, readOnlyServer, connectionLimit [2]string
}

var servers = []server{
	{
		shared: services.Postgres, own: services.PostgresFault,
		create: "CREATE ROLE NAME LOGIN PASSWORD 'settle'; CREATE SCHEMA NAME AUTHORIZATION NAME",
		drop:   "DROP SCHEMA NAME CASCADE; DROP ROLE NAME",
		changeColumns: "ALTER TABLE NAME.jobs ALTER payload TYPE jsonb USING convert_from(payload, 'UTF8')::jsonb; " +
			"ALTER TABLE NAME.outbox ALTER payload TYPE jsonb USING convert_from(payload, 'UTF8')::jsonb",
		readOnlySessions: [2]string{"ALTER ROLE NAME SET default_transaction_read_only = on", "ALTER ROLE NAME RESET ALL"},
		readOnlyServer: [2]string{
			"ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()",
			"ALTER SYSTEM RESET default_transaction_read_only; SELECT pg_reload_conf()",
		},
		connectionLimit: [2]string{"ALTER ROLE NAME CONNECTION LIMIT 1", "ALTER ROLE NAME CONNECTION LIMIT -1"},
	},
	mysqlServer(services.MySQL, services.MySQLFault, "transaction_read_only"),
	mysqlServer(services.MariaDB, services.MariaDBFault, "tx_read_only"),
}

// mysqlServer has no per-user default for read-only sessions, so each new session looks up in a
// table whether to be read-only.
func mysqlServer(shared, own services.Service, readOnly string) server {
	return server{
		shared: shared, own: own,
		create: "CREATE DATABASE NAME; CREATE USER NAME IDENTIFIED BY 'settle'; GRANT ALL ON NAME.* TO NAME; " +
			"CREATE TABLE NAME.standby (yes INT PRIMARY KEY); INSERT INTO NAME.standby VALUES (0)",
		drop:   "DROP DATABASE NAME; DROP USER NAME",
		params: "?" + readOnly + "=(SELECT+yes+FROM+standby)",
		changeColumns: "ALTER TABLE NAME.jobs MODIFY payload LONGTEXT NOT NULL; ALTER TABLE NAME.jobs MODIFY payload JSON NOT NULL; " +
			"ALTER TABLE NAME.outbox MODIFY payload LONGTEXT NOT NULL; ALTER TABLE NAME.outbox MODIFY payload JSON NOT NULL",
		readOnlySessions: [2]string{"UPDATE NAME.standby SET yes = 1", "UPDATE NAME.standby SET yes = 0"},
		readOnlyServer:   [2]string{"SET GLOBAL read_only = ON", "SET GLOBAL read_only = OFF"},
		connectionLimit:  [2]string{"ALTER USER NAME WITH MAX_USER_CONNECTIONS 1", "ALTER USER NAME WITH MAX_USER_CONNECTIONS 0"},
	}
}

func (s server) isPostgres() bool { return s.shared == services.Postgres }

// site is a user and a schema or database of one test. The paths reach it through a proxy, and the
// test itself connects directly as an administrator.
type site struct {
	server  server
	service services.Service
	name    string
	wrap    bool // the paths use Wrap on pools with default settings
	admin   *sql.DB
	line    *faults.Line
	clients []client
}

// client is a *postgres.DB or a *mysql.DB.
type client interface {
	Database() *engine.Database
	SQL() *sql.DB
	Close() error
}

const (
	maxConns = 5
	poll     = 200 * time.Millisecond
)

var sites atomic.Int64

func newSite(t *testing.T, kind server, service services.Service, wrap bool) *site {
	dsn := services.URL(t, service)
	s := &site{server: kind, service: service, wrap: wrap, name: fmt.Sprintf("failover%dx%d", os.Getpid(), sites.Add(1))}
	var err error
	theirs := strings.Replace(dsn, "settle:settle@", s.name+":settle@", 1)
	if kind.isPostgres() {
		// Administration goes on while the server is read-only, and across the change of a column.
		s.admin, err = sql.Open("pgx", dsn+"&default_transaction_read_only=off&default_query_exec_mode=exec")
	} else {
		s.admin, err = sql.Open("mysql", dsn)
		theirs = theirs[:strings.LastIndexByte(theirs, '/')+1] + s.name + kind.params
	}
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.admin.Close()) })
	s.exec(t, kind.create)
	t.Cleanup(func() { s.exec(t, kind.drop) })
	s.line = faults.Proxy(t, theirs)
	return s
}

// exec runs statements as the administrator.
func (s *site) exec(t *testing.T, statements string) {
	t.Helper()
	for text := range strings.SplitSeq(strings.ReplaceAll(statements, "NAME", s.name), "; ") {
		// A connection may have ended with a restart, and DDL may deadlock with the traffic.
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			_, err := s.admin.ExecContext(context.Background(), text)
			assert.NoError(c, err, text)
		}, services.Patience(30*time.Second), 100*time.Millisecond)
	}
}

// numbers returns the integers that a query finds, or none if it fails.
func (s *site) numbers(query string) (all []int64) {
	rows, err := s.admin.QueryContext(context.Background(), strings.ReplaceAll(query, "NAME", s.name))
	if err != nil {
		return nil
	}
	defer rows.Close()
	for rows.Next() {
		var n int64
		if rows.Scan(&n) == nil {
			all = append(all, n)
		}
	}
	return all
}

// connect opens a DB with its own pools, so that no path recovers because another one did.
func (s *site) connect(t *testing.T) (c client) {
	var err error
	switch dsn := s.line.URL(); {
	case s.server.isPostgres() && s.wrap:
		pool, openErr := pgxpool.New(context.Background(), fmt.Sprintf("%s&pool_max_conns=%d", dsn, maxConns))
		require.NoError(t, openErr)
		t.Cleanup(pool.Close)
		c, err = postgres.Wrap(pool, postgres.Options{Poll: poll})
	case s.server.isPostgres():
		c, err = postgres.Open(dsn, postgres.Options{MaxConns: maxConns, Poll: poll})
	case s.wrap:
		pool, openErr := sql.Open("mysql", dsn)
		require.NoError(t, openErr)
		t.Cleanup(func() { _ = pool.Close() })
		pool.SetMaxOpenConns(maxConns)
		c, err = mysql.Wrap(pool, mysql.Options{Poll: poll})
	default:
		c, err = mysql.Open(dsn, mysql.Options{MaxConns: maxConns, Poll: poll})
	}
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	s.clients = append(s.clients, c)
	return c
}
