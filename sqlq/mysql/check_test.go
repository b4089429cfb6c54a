package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// asUser returns dsn for another user, whose password is "settle".
func asUser(dsn, user string) string {
	_, at, _ := strings.Cut(dsn, "@")
	return user + ":settle@" + at
}

// user creates a user named after the database and returns its DSN. options is appended to CREATE
// USER.
func (h testDB) user(t testing.TB, db *DB, options string) (dsn string) {
	t.Helper()
	sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE USER %s IDENTIFIED BY 'settle' %s", h.name, options))
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP USER "+h.name) })
	return asUser(h.dsn, h.name)
}

const ownDDL = `CREATE TABLE own (id BIGINT AUTO_INCREMENT PRIMARY KEY, body LONGTEXT, try INT, due DATETIME(6), until DATETIME(6), prio INT, grp VARCHAR(20), k VARCHAR(20), head JSON,
	strict DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)), gen INT AS (1 + 1) STORED, score DOUBLE, day DATE, stamp TIMESTAMP NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP, doc GEOMETRY, again BIGINT)`

func ownTable() sqlq.Table {
	return sqlq.Table{Name: "own", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "until"}
}

// Open rejects an unusable table with an error that names the setting and the problem.
func TestOpen_RejectsInvalidTables(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		name     string
		before   string // SQL
		change   func(*sqlq.Table)
		setting  string
		wantText string
	}{
		{"no such table", "", func(t *sqlq.Table) { t.Name = "nope" }, "Name", "no such table"},
		{"no such database", "", func(t *sqlq.Table) { t.Schema = "nope" }, "Name", "no such table"},
		{"a name that is too long", "", func(t *sqlq.Table) { t.Name = strings.Repeat("x", 65) }, "Name", "64 characters"},
		{"a view", "CREATE VIEW seen AS SELECT * FROM own", func(t *sqlq.Table) { t.Name = "seen" }, "Name", "a view"},
		{"an engine without transactions", "CREATE TABLE loose (id INT PRIMARY KEY, body TEXT, try INT, due DATETIME, until DATETIME) ENGINE=MyISAM", func(t *sqlq.Table) { t.Name = "loose" }, "Name", "ENGINE=InnoDB"},
		{"a partitioned table whose id is not unique alone", "CREATE TABLE parted (id INT, body TEXT, try INT, due DATETIME NOT NULL, until DATETIME, PRIMARY KEY (id, due)) PARTITION BY HASH (TO_DAYS(due)) PARTITIONS 2", func(t *sqlq.Table) { t.Name = "parted" }, "ID", "not unique"},
		{"no such column", "", func(t *sqlq.Table) { t.Attempt = "nope" }, "Attempt", `"try"`},
		{"an id that is not unique", "", func(t *sqlq.Table) { t.ID = "again" }, "ID", "not unique"},
		{"an id that is unique in its first letters", "CREATE UNIQUE INDEX u ON own (grp(3))", func(t *sqlq.Table) { t.ID = "grp" }, "ID", "not unique"},
		{"an id that is a fraction", "CREATE UNIQUE INDEX u ON own (score)", func(t *sqlq.Table) { t.ID = "score" }, "ID", "exactly"},
		{"an attempt that is text", "", func(t *sqlq.Table) { t.Attempt = "k" }, "Attempt", "varchar"},
		{"a generated attempt", "", func(t *sqlq.Table) { t.Attempt = "gen" }, "Attempt", "generated"},
		{"a time that is a date", "", func(t *sqlq.Table) { t.RetryAfter = "day" }, "RetryAfter", "date"},
		{"a time that changes by itself", "", func(t *sqlq.Table) { t.RetryAfter = "stamp" }, "RetryAfter", "ON UPDATE"},
		{"a lock that is NOT NULL", "", func(t *sqlq.Table) { t.LockedUntil = "strict" }, "LockedUntil", "NOT NULL"},
		{"a payload that is no payload", "", func(t *sqlq.Table) { t.Payload = "doc" }, "Payload", "cannot store a payload"},
		{"headers that are a number", "", func(t *sqlq.Table) { t.Headers = "prio" }, "Headers", "int"},
		{"a lock's name of another column", "", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.AdvisoryLock{Key: "{nope}"}
		}, "AdvisoryLock.Key", `"nope"`},
		{"FIFO with a RetryAfter that may be NULL", "", func(t *sqlq.Table) { t.FIFO = true }, "RetryAfter", "NULL"},
		{"a statement with another name", "", func(t *sqlq.Table) { t.Statements.Ack = []string{"DELETE FROM own WHERE id = :nope"} }, "Statements.Ack", ":nope"},
		{"a statement without a fence", "", func(t *sqlq.Table) {
			t.Statements.Ack = []string{"DELETE FROM own WHERE id = :id AND try = :attempt"}
		}, "Statements.Ack", ":token"},
		{"a statement that is no SQL", "", func(t *sqlq.Table) {
			t.Statements.Retry = []string{"UPDATE own SET nope = 1 WHERE id = :id AND try = :attempt AND until = :token"}
		}, "Statements.Retry", "rejected by the database"},
	} {
		eitherServer(t, c.name, func(t *testing.T, s services.Service) {
			t.Run(c.name, func(t *testing.T) {
				db := openFresh(t, s, Options{})
				sqltest.Exec(t, &db.db, ownDDL)
				invalid := sqltest.InvalidTableCase{SetupSQL: c.before, Change: c.change, Setting: c.setting, Message: c.wantText}
				invalid.Check(t, &db.db, ownTable())
			})
		})
	}
}

func TestOpen_RejectsTooSmallPool(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		small := h.open(t, Options{MaxConns: 8})
		sqltest.CheckPoolTooSmall(t, small.Queue(q.Table()).Queue, 5, "10")
	})
}

// Open reports each missing privilege together with its table.
func TestOpen_ReportsMissingPrivileges(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		db := h.open(t, Options{})
		sqltest.Exec(t, &db.db, ownDDL)
		sqltest.Exec(t, &db.db, "CREATE TABLE dead LIKE own")
		user := h.name
		sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE USER %s IDENTIFIED BY 'settle'", user))
		t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP USER "+user) })
		q := openDSN(t, asUser(h.dsn, user), Options{}).Queue(ownTable())
		r := settle.Registration{MaxAttempts: 3, DeadLetter: "dead"}
		grant := func(what, on string) {
			sqltest.Exec(t, &db.db, fmt.Sprintf("GRANT %s ON %s.%s TO %s", what, h.name, on, user))
		}

		e := sqltest.OpenError(t, q, r)
		assert.Equal(t, "database", e.Setting)
		grant("SELECT", "own")
		grant("SELECT", "dead")
		e = sqltest.OpenError(t, q, r)
		for _, wantText := range []string{"UPDATE on `%s`.`own`", "DELETE on `%s`.`own`", "INSERT on `%s`.`dead`"} {
			assert.ErrorContains(t, e, fmt.Sprintf(wantText, h.name))
		}
		grant("SELECT, UPDATE, DELETE", "own")
		grant("INSERT", "dead")
		sqltest.Open(t, q, r)
		err := q.Publish(t.Context(), settle.Message{Body: []byte("x")})
		require.ErrorContains(t, err, "grant")
		assert.False(t, errors.Is(err, settle.ErrUnroutable))
	})
}

// Open rejects a wrapped pool with unsafe session settings, and names the setting.
func TestOpen_RejectsUnsafeSessionSettings(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct{ name, value, setting string }{
		{"sql_mode", "%27%27", "sql_mode"},
		{"autocommit", "0", "autocommit"},
		{"charset", "latin1", "charset"},
		{"transaction_read_only", "1", "transaction_read_only"},
		{"sql_safe_updates", "1", "sql_safe_updates"},
		{"sql_select_limit", "10", "sql_select_limit"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				h := newTestDB(t, s)
				newQueue(t, h.open(t, Options{}), sqlq.Standard("jobs", "main"))
				name := c.name
				if s == services.MariaDB && name == "transaction_read_only" {
					name = "tx_read_only"
				}
				pool, err := sql.Open("mysql", with(h.dsn, name, c.value))
				require.NoError(t, err)
				defer pool.Close()
				db, err := Wrap(pool, Options{})
				require.NoError(t, err)
				e := sqltest.OpenError(t, db.Queue(sqlq.Standard("jobs", "main")), settle.Registration{})
				assert.Equal(t, c.setting, e.Setting, "%v", e)
			})
		})
	}
}

// A pool passed to Wrap, which sends one statement per round trip, supports transactional handlers,
// acks, drops, releases and dead letters.
func TestWrap_SupportsVerdicts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		pool, err := sql.Open("mysql", h.dsn)
		require.NoError(t, err)
		defer pool.Close()
		pool.SetMaxOpenConns(20)
		wrapped, err := Wrap(pool, Options{})
		require.NoError(t, err)
		consumeDuringFault(t, db, wrapped.Queue(q.Table()), 60, func(func() int) {})
		sqltest.Publish(t, q.Queue, "a", "b", "c")
		c := sqltest.Open(t, wrapped.Queue(q.Table()), settle.Registration{Workers: 3, MaxAttempts: 2, DeadLetter: "main.dead"})
		for _, v := range []settle.Verdict{ack, drop, release} {
			require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], v))
		}
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], deadLetterVerdict))
		assert.Equal(t, "main.dead", sqltest.One[string](t, &db.db, "SELECT queue FROM jobs"))
	})
}

func TestOpen_RejectsInvalidOptionsAndDSNs(t *testing.T) {
	services.Extended(t)
	var config *settle.ConfigError
	for _, o := range []Options{{Poll: -1}, {MaxConns: -1}} {
		_, err := Open("tcp(127.0.0.1:1)/x", o)
		require.ErrorAs(t, err, &config)
		assert.ErrorContains(t, err, "negative")
	}
	_, err := Open("user:secret@tcp(host/x", Options{})
	require.ErrorAs(t, err, &config)
	assert.NotContains(t, err.Error(), "secret")
	_, err = Wrap(nil, Options{})
	require.ErrorAs(t, err, &config)
}

// A rejected login is a configuration error. An unreachable server is not, so the runtime retries
// it. Neither error contains the password.
func TestOpen_ClassifiesConnectionErrors(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		for _, c := range []struct {
			dsn     string
			setting string // empty if the error is retryable
		}{
			{strings.Replace(h.dsn, ":settle@", ":wrong@", 1), "database"},
			{h.dsn + "_nowhere", "database"},
			{strings.TrimSuffix(h.dsn, h.name), "database"},
			{with(h.dsn, "tls", "true"), "database"}, // the server's certificate is untrusted or missing
			{"settle:secret@tcp(127.0.0.1:1)/settle", ""},
		} {
			db := openDSN(t, c.dsn, Options{})
			_, err := db.Queue(sqlq.Standard("jobs", "main")).Open(t.Context(), sqltest.Registration(settle.Registration{}))
			require.Error(t, err)
			var config *settle.ConfigError
			assert.Equal(t, c.setting != "", errors.As(err, &config), "%v", err)
			if c.setting != "" {
				assert.Equal(t, c.setting, config.Setting)
			}
			assert.NotContains(t, err.Error(), "wrong")
			assert.NotContains(t, err.Error(), "secret")
		}
	})
}

// Custom statements and events need the count of matched rows, so a wrapped pool must set
// clientFoundRows.
func TestWrap_CustomStatementsNeedClientFoundRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		table := sqlq.Standard("jobs", "main")
		table.Statements.Retry = []string{"UPDATE jobs SET locked_until = locked_until WHERE id = :id AND attempt = :attempt AND locked_until = :token"}
		newQueue(t, h.open(t, Options{}), sqlq.Standard("jobs", "main"))
		for _, found := range []bool{false, true} {
			pool, err := sql.Open("mysql", with(h.dsn, "clientFoundRows", fmt.Sprint(found)))
			require.NoError(t, err)
			defer pool.Close()
			db, err := Wrap(pool, Options{})
			require.NoError(t, err)
			if found {
				sqltest.Publish(t, db.Queue(table).Queue, "a")
				c := sqltest.Open(t, db.Queue(table), settle.Registration{})
				require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], retry))
				continue
			}
			assert.Equal(t, "clientFoundRows", sqltest.OpenError(t, db.Queue(table), settle.Registration{}).Setting)
			events := sqlq.Standard("jobs", "main")
			events.Events = map[string][]string{"archived": {"UPDATE jobs SET queue = 'archive' WHERE id = :id"}}
			assert.Equal(t, "clientFoundRows", sqltest.OpenError(t, db.Queue(events), settle.Registration{}).Setting)
		}
	})
}

// A user who cannot create temporary tables can still use custom statements. Open warns that it
// could not verify clientFoundRows.
func TestWrap_WarnsWithoutTemporaryTablePrivilege(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		db := h.open(t, Options{})
		table := newQueue(t, db, sqlq.Standard("jobs", "main")).Table()
		table.Events = map[string][]string{"archived": {"UPDATE jobs SET queue = 'archive' WHERE id = :id"}}
		dsn := h.user(t, db, "")
		sqltest.Exec(t, &db.db, fmt.Sprintf("GRANT SELECT, INSERT, UPDATE, DELETE ON %[1]s.* TO %[1]s", h.name))
		pool, err := sql.Open("mysql", with(with(dsn, "clientFoundRows", "true"), "rejectReadOnly", "true"))
		require.NoError(t, err)
		defer pool.Close()
		theirs, err := Wrap(pool, Options{})
		require.NoError(t, err)
		sqltest.CheckOpen(t, theirs.Queue(table), "", "clientFoundRows", "")
	})
}

// A low max_join_size does not stop claims on a long queue. With a wrapped pool, Open warns about
// sql_big_selects.
func TestClaim_WorksUnderMaxJoinSize(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		q := newQueue(t, h.open(t, Options{}), sqlq.Standard("jobs", "main"))
		sqltest.Publish(t, q.Queue, make([]string, 500)...)
		dsn := with(h.dsn, "max_join_size", "100")
		c := sqltest.Open(t, openDSN(t, dsn, Options{}).Queue(q.Table()), settle.Registration{Workers: 4})
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
		pool, err := sql.Open("mysql", with(dsn, "rejectReadOnly", "true"))
		require.NoError(t, err)
		defer pool.Close()
		theirs, err := Wrap(pool, Options{})
		require.NoError(t, err)
		sqltest.CheckOpen(t, theirs.Queue(q.Table()), "", "sql_big_selects", "")
	})
}

// A message that fails with the same error every time is dead-lettered at MaxAttempts, with or
// without clientFoundRows.
func TestWrap_DeadLettersRepeatedFailure(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachFormWithDB(t, func(t *testing.T, h testDB, db *DB, q *Queue) {
		for _, found := range []bool{false, true} {
			pool, err := sql.Open("mysql", with(h.dsn, "clientFoundRows", fmt.Sprint(found)))
			require.NoError(t, err)
			defer pool.Close()
			wrapped, err := Wrap(pool, Options{Poll: 20 * time.Millisecond})
			require.NoError(t, err)
			sqltest.Exec(t, &db.db, "DELETE FROM jobs")
			sqltest.Publish(t, q.Queue, "a")
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(wrapped.Queue(q.Table()), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(errors.New("boom")) },
					settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"})
			})
			sqltest.Eventually(t, &db.db, "main.dead", "SELECT queue FROM jobs")
			require.NoError(t, stop())
		}
	})
}

// SetPriority and Reschedule succeed when they write the value that the row already has, although
// the wrapped pool then reports no affected rows.
func TestWrap_UnchangedUpdateSucceeds(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		table := sqlq.Standard("jobs", "main")
		table.Priority = "priority"
		newQueue(t, h.open(t, Options{}), table)
		pool, err := sql.Open("mysql", h.dsn)
		require.NoError(t, err)
		defer pool.Close()
		db, err := Wrap(pool, Options{})
		require.NoError(t, err)
		sqltest.Exec(t, &db.db, "ALTER TABLE jobs MODIFY retry_after DATETIME NOT NULL")
		q := db.Queue(table)
		sqltest.Publish(t, q.Queue, "a")
		id := sqltest.One[string](t, &db.db, "SELECT CAST(id AS CHAR) FROM jobs")
		for range 3 {
			require.NoError(t, q.SetPriority(t.Context(), id, 5))
			require.NoError(t, q.Reschedule(t.Context(), id, time.Hour))
		}
	})
}
