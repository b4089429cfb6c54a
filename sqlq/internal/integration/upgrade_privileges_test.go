package integration_test

import (
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// eachAccount runs test on each database server. account creates a user with privileges on the table
// jobs, and connects as that user.
func eachAccount(t *testing.T, test func(t *testing.T, owner *engine.Database, account func(privileges string) *engine.Database)) {
	eachAccountIn(t, sqltest.ExtendedOnMySQL, test)
}

// eachAccountIn is like eachAccount, with other tiers for the databases.
func eachAccountIn(t *testing.T, tiers services.Tiers, test func(t *testing.T, owner *engine.Database, account func(privileges string) *engine.Database)) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel()
			dsn := sqltest.NewDatabase(t, kind)
			owner := connect(t, kind, dsn)
			test(t, owner, func(privileges string) *engine.Database {
				user, userDSN := createUser(t, kind, owner, dsn)
				sqltest.Exec(t, owner, "GRANT "+privileges+" ON jobs TO "+user)
				return connect(t, kind, userDSN)
			})
		})
	}
}

func connect(t *testing.T, kind, dsn string) *engine.Database {
	t.Helper()
	if kind == sqltest.Postgres {
		db, err := postgres.Open(dsn, postgres.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, db.Close()) })
		return db.Database()
	}
	db, err := mysql.Open(dsn, mysql.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db.Database()
}

// createUser creates a user that is named after the schema or database of dsn.
func createUser(t *testing.T, kind string, owner *engine.Database, dsn string) (user, userDSN string) {
	t.Helper()
	if kind == sqltest.Postgres {
		u, err := url.Parse(dsn)
		require.NoError(t, err)
		user = u.Query().Get("search_path")
		sqltest.Exec(t, owner, fmt.Sprintf("CREATE ROLE %s LOGIN PASSWORD 'settle'; GRANT USAGE ON SCHEMA %[1]s TO %[1]s", user))
		t.Cleanup(func() { sqltest.Exec(t, owner, fmt.Sprintf("DROP OWNED BY %s; DROP ROLE %[1]s", user)) })
		u.User = url.UserPassword(user, "settle")
		return user, u.String()
	}
	config, err := mysqldriver.ParseDSN(dsn)
	require.NoError(t, err)
	user = config.DBName
	sqltest.Exec(t, owner, "CREATE USER "+user+" IDENTIFIED BY 'settle'")
	t.Cleanup(func() { sqltest.Exec(t, owner, "DROP USER "+user) })
	config.User = user
	config.Passwd = "settle"
	return user, config.FormatDSN()
}

// captureLog returns what the database logs from now on. Only the calling goroutine may cause logs.
func captureLog(db *engine.Database) *strings.Builder {
	var log strings.Builder
	db.Logger = slog.New(slog.NewTextHandler(&log, nil))
	return &log
}

// startUniqueJob enqueues and claims a job with a unique key, and returns its id.
func startUniqueJob(t *testing.T, q *engine.Queue, key string) string {
	t.Helper()
	require.NoError(t, q.Publish(t.Context(), settle.Message{Unique: settle.Unique{Key: key}}))
	return sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0].ID
}

func TestCancel_FailsForARunningUniqueJobWithoutTheInsertPrivilege(t *testing.T) {
	eachAccountIn(t, sqltest.ExtendedOnMySQL, func(t *testing.T, owner *engine.Database, account func(string) *engine.Database) {
		table := sqlq.Standard("jobs", "main")
		q := sqltest.Create(t, owner, table)
		db := account("SELECT, UPDATE, DELETE")
		restricted := engine.NewQueue(db, table)

		id := startUniqueJob(t, q, "a")
		assert.ErrorContains(t, restricted.Cancel(t.Context(), id), "grant the INSERT privilege")
		assert.ErrorContains(t, db.Commit(t.Context(), func(tx engine.Execer) error { return restricted.CancelIn(t.Context(), tx, id) }), "grant the INSERT privilege")

		waiting, err := q.Enqueue(t.Context(), settle.Message{Unique: settle.Unique{Key: "b"}})
		require.NoError(t, err)
		result, err := restricted.ChangeJobs(t.Context(), []string{id, waiting[0].ID}, sqlq.JobChange{Action: sqlq.JobCancel})
		require.NoError(t, err)
		assert.Equal(t, 1, result.Done, "a waiting job needs no hold")
		assert.Equal(t, 1, result.Failed)
		assert.Equal(t, "a", sqltest.One[string](t, owner, "SELECT max(unique_key) FROM jobs"))
	})
}

func TestCancel_FailsForARunningUniqueJobInATableThatRejectsHolds(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		table := sqlq.Standard("jobs", "main")
		sqltest.Create(t, db, table)
		if db.Dialect.Name() == "sqlite" {
			sqltest.Exec(t, db, "ALTER TABLE jobs ADD COLUMN other integer CHECK (queue = 'main')")
		} else {
			sqltest.Exec(t, db, "ALTER TABLE jobs ADD CHECK (queue = 'main')")
		}
		q := engine.NewQueue(db, table)
		assert.ErrorContains(t, q.Cancel(t.Context(), startUniqueJob(t, q, "a")), `allow rows in the group "main/unique"`)
		assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
	})
}

func TestCompletion_NeedsNoPrivilegeOnTheExpiry(t *testing.T) {
	eachAccount(t, func(t *testing.T, owner *engine.Database, account func(string) *engine.Database) {
		sqltest.Publish(t, sqltest.Create(t, owner, keeping("jobs")), "a")
		db := account("SELECT, DELETE, UPDATE (id, attempt, retry_after, locked_until, processed_at, cause, unique_key)")
		q := engine.NewQueue(db, keeping("jobs"))
		for range 2 { // the second time, the row is revived
			c := sqltest.Open(t, q, settle.Registration{})
			sqltest.Drain(t, c, 1)
			require.NoError(t, c.Close(t.Context()))
			assert.Equal(t, 1, sqltest.One[int](t, owner, "SELECT count(*) FROM jobs WHERE retry_after > processed_at"), "the row is still postponed")
			sqltest.Exec(t, owner, "UPDATE jobs SET processed_at = NULL")
		}
	})
}

func TestCancel_NeedsNoPrivilegeOnTheDueTime(t *testing.T) {
	eachAccount(t, func(t *testing.T, owner *engine.Database, account func(string) *engine.Database) {
		receipts, err := sqltest.Create(t, owner, keeping("jobs")).Enqueue(t.Context(), settle.Message{})
		require.NoError(t, err)
		db := account("SELECT, DELETE, UPDATE (locked_until, processed_at, cause, unique_key)")
		require.NoError(t, engine.NewQueue(db, keeping("jobs")).Cancel(t.Context(), receipts[0].ID))
		assert.Equal(t, 1, sqltest.One[int](t, owner, "SELECT count(processed_at) FROM jobs"))
	})
}
