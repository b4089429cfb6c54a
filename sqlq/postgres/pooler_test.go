package postgres

import (
	"context"
	"fmt"
	neturl "net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// behindPooler opens the database through PgBouncer and returns a table in a new schema. The table
// is schema-qualified, because PgBouncer does not forward search_path.
func behindPooler(t *testing.T, sessions bool, f sqlq.Form) (*DB, sqlq.Table) {
	t.Helper()
	url := services.URL(t, services.PgBouncer)
	if sessions {
		url = inDatabase(t, url, "sessions")
	}
	db := openURL(t, url, Options{MaxConns: 20})
	table := sqltest.In(sqlq.Standard("jobs", "main"), f)
	table.Schema = fmt.Sprintf("settle_%d", time.Now().UnixNano())
	sqltest.Exec(t, &db.db, "CREATE SCHEMA "+table.Schema)
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP SCHEMA "+table.Schema+" CASCADE") })
	return db, table
}

// A concurrent index build needs a second connection, while the first holds the migration lock.
func TestPooler_MigratesOnAPoolOfOne(t *testing.T) {
	t.Parallel()
	_, table := behindPooler(t, false, sqlq.Lease{})
	db := openURL(t, services.URL(t, services.PgBouncer), Options{MaxConns: 1})
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	alone := func(ex engine.Execer) error {
		_, err := ex.Exec(ctx, "SELECT 1")
		return err
	}
	migrated, err := dialect{}.TryMigration(ctx, db.db.DB, &schema.Table{Table: table}, true, alone)
	require.NoError(t, err)
	assert.True(t, migrated)
}

// inDatabase returns the URL of another database on the same server.
func inDatabase(t *testing.T, address, name string) string {
	t.Helper()
	u, err := neturl.Parse(address)
	require.NoError(t, err)
	u.Path = "/" + name
	return u.String()
}

// Neither form keeps server state beyond a transaction.
func TestPooler_TransactionModeSupportsLeasesAndRowLocks(t *testing.T) {
	for _, f := range []sqlq.Form{sqlq.Lease{For: time.Second}, sqlq.RowLock{}} {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) {
			db, table := behindPooler(t, false, f)
			q := newQueue(t, db, table)
			sqltest.Publish(t, q, strings.Split(strings.Repeat("x", 200), "")...)
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if d.Attempt == 1 {
						return settle.Retry(nil)
					}
					return settle.Ack()
				}, settle.Options{Workers: 8})
			})
			sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM "+table.Schema+".jobs")
			require.NoError(t, stop())
		})
	}
}

// In transaction mode, a session lock would stay on a connection that other clients get.
func TestPooler_AdvisoryLocksNeedSessionMode(t *testing.T) {
	db, table := behindPooler(t, false, sqlq.AdvisoryLock{})
	q := newQueue(t, db, table)
	e := sqltest.OpenError(t, q, settle.Registration{})
	assert.Equal(t, "AdvisoryLock", e.Setting)
	assert.ErrorContains(t, e, "pooler")

	db, table = behindPooler(t, true, sqlq.AdvisoryLock{})
	q = newQueue(t, db, table)
	sqltest.Publish(t, q, "a", "b")
	c := sqltest.Open(t, q, settle.Registration{Workers: 2})
	assert.Equal(t, []string{"a", "b"}, sqltest.Drain(t, c, 2), "session mode works like a direct connection")
}
