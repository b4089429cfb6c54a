package control

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// openAs opens the fleet's database as a new user with these privileges on the control table.
func (f *fleet) openAs(privileges string) DB {
	exec := func(format string, args ...any) {
		_, err := f.db.Database().DB.Exec(context.Background(), fmt.Sprintf(format, args...))
		require.NoError(f.t, err)
	}
	if f.kind == sqltest.Postgres {
		u, err := url.Parse(f.url)
		require.NoError(f.t, err)
		name := u.Query().Get("search_path")
		exec("CREATE ROLE %s LOGIN PASSWORD 'settle'", name)
		f.t.Cleanup(func() {
			exec("DROP OWNED BY %s", name)
			exec("DROP ROLE %s", name)
		})
		exec("GRANT USAGE ON SCHEMA %[1]s TO %[1]s", name)
		exec("GRANT %s ON %s TO %s", privileges, DefaultTable, name)
		u.User = url.UserPassword(name, "settle")
		return f.open(u.String())
	}
	config, err := mysqldriver.ParseDSN(f.url)
	require.NoError(f.t, err)
	config.User = config.DBName
	config.Passwd = "settle"
	exec("CREATE USER %s IDENTIFIED BY 'settle'", config.User)
	f.t.Cleanup(func() { exec("DROP USER %s", config.User) })
	exec("GRANT %s ON %s TO %s", privileges, DefaultTable, config.User)
	return f.open(config.FormatDSN())
}

// schemaSource is a source whose control name has a schema, and whose former name has none.
type schemaSource struct{ settle.Source }

func (s schemaSource) Place() settle.Place {
	p := s.Source.Place()
	p.Schema = "billing"
	return p
}

// Release 6133a07 wrote nothing at start once a queue was known, so its consumers could obey pauses
// without write access.
func TestJoin_KnownQueueNeedsNoWriteAccess(t *testing.T) {
	t.Parallel()
	selectOnly := func(f *fleet) DB { return f.openAs("SELECT") }
	for name, open := range map[string]func(*fleet) DB{
		"postgres/SELECT": selectOnly,
		"mysql/SELECT":    selectOnly,
		"postgres/read-only": func(f *fleet) DB {
			return wrapPostgres(f.t, f.url+"&default_transaction_read_only=on")
		},
		"mysql/read-only":   func(f *fleet) DB { return wrapMySQL(f.t, f.url+"?transaction_read_only=1") },
		"mariadb/read-only": func(f *fleet) DB { return wrapMySQL(f.t, f.url+"?tx_read_only=1") },
		"sqlite/read-only":  func(f *fleet) DB { return wrapSQLite(f.t, f.url+"?_pragma=query_only(1)") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			kind, _, _ := strings.Cut(name, "/")
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			f := newFleet(t, kind)
			require.NoError(t, f.ctl.update(t.Context(), "jobs", func(q *queueState) error {
				q.Known = true
				return nil
			}))
			db := open(f)
			for _, source := range []settle.Source{f.queue, schemaSource{f.broker.Queue("jobs")}} {
				log := new(warnings)
				rt := &settle.Runtime{Logger: silent, Control: New(db, Options{Logger: log.logger()})}
				sub := rt.Handle(source, ack, options(1))
				f.runUntilCleanup(rt)
				f.await("a failed report", func() bool { return strings.Contains(log.String(), "writing the worker report failed") })
				f.obeysPause(sub, "jobs")
				assert.Contains(t, log.String(), "recording the queue's name failed")
				require.NoError(t, rt.Shutdown(t.Context()))
			}
		})
	}
}

func TestJoin_UnknownQueueNeedsWriteAccess(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.Postgres)
	rt := &settle.Runtime{Logger: silent, Control: New(f.openAs("SELECT"), Options{Logger: silent})}
	rt.Handle(f.queue, ack, options(1))
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	assert.ErrorContains(t, rt.Run(ctx), "permission denied")
}
