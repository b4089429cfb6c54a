package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

const ownDDL = `CREATE TABLE own (id bigserial PRIMARY KEY, body text, try int, due timestamptz, lock timestamptz, prio int, grp text, key text, head jsonb,
	strict timestamptz NOT NULL DEFAULT now(), gen int GENERATED ALWAYS AS (1 + 1) STORED, score real, day date, stamp timestamp(0), doc xml, again bigint, done timestamptz)`

func ownTable() sqlq.Table {
	return sqlq.Table{Name: "own", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "lock"}
}

func TestOpen_RejectsInvalidTable(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		before   string // SQL
		change   func(*sqlq.Table)
		setting  string
		wantText string
	}{
		{"no such table", "", func(t *sqlq.Table) { t.Name = "nope" }, "Name", "no such table"},
		{"no such schema", "", func(t *sqlq.Table) { t.Schema = "nope" }, "Name", "no such table"},
		{"a name that the server would cut", "", func(t *sqlq.Table) { t.Name = strings.Repeat("x", 64) }, "Name", "63 bytes"},
		{"a view", "CREATE VIEW seen AS SELECT * FROM own", func(t *sqlq.Table) { t.Name = "seen" }, "Name", "a view"},
		{"a materialized view", "CREATE MATERIALIZED VIEW kept AS SELECT * FROM own", func(t *sqlq.Table) { t.Name = "kept" }, "Name", "a materialized view"},
		{"a partitioned table whose id is not unique alone", "CREATE TABLE parted (LIKE own INCLUDING DEFAULTS, PRIMARY KEY (id, strict)) PARTITION BY RANGE (strict)", func(t *sqlq.Table) { t.Name = "parted" }, "ID", "not unique"},
		{"no such column", "", func(t *sqlq.Table) { t.Attempt = "nope" }, "Attempt", `"try"`},
		{"an id that is not unique", "", func(t *sqlq.Table) { t.ID = "again" }, "ID", "not unique"},
		{"an id that is unique in part", "CREATE UNIQUE INDEX ON own (again) WHERE again > 0", func(t *sqlq.Table) { t.ID = "again" }, "ID", "not unique"},
		{"an id that is a fraction", "CREATE UNIQUE INDEX ON own (score)", func(t *sqlq.Table) { t.ID = "score" }, "ID", "exactly"},
		{"an id that is a list", "ALTER TABLE own ADD list int[] UNIQUE", func(t *sqlq.Table) { t.ID = "list" }, "ID", "an array"},
		{"an attempt that is text", "", func(t *sqlq.Table) { t.Attempt = "key" }, "Attempt", "type text"},
		{"a generated attempt", "", func(t *sqlq.Table) { t.Attempt = "gen" }, "Attempt", "generated"},
		{"a time that is a date", "", func(t *sqlq.Table) { t.RetryAfter = "day" }, "RetryAfter", "type date"},
		{"a lock that is NOT NULL", "", func(t *sqlq.Table) { t.LockedUntil = "strict" }, "LockedUntil", "NOT NULL"},
		{"a priority that is a fraction", "", func(t *sqlq.Table) { t.Priority = "score" }, "Priority", "type real"},
		{"a payload that is XML", "", func(t *sqlq.Table) { t.Payload = "doc" }, "Payload", "type xml"},
		{"headers that are a number", "", func(t *sqlq.Table) { t.Headers = "prio" }, "Headers", "type integer"},
		{"a cause that is JSON", "", func(t *sqlq.Table) { t.Cause = "head" }, "Cause", "type jsonb"},
		{"a lock's name of another column", "", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.AdvisoryLock{Key: "{nope}"}
		}, "AdvisoryLock.Key", `"nope"`},
		{"FIFO with a RetryAfter that may be NULL", "", func(t *sqlq.Table) { t.FIFO = true }, "RetryAfter", "NULL"},
		{"FIFO with row locks", "", func(t *sqlq.Table) {
			t.FIFO = true
			t.LockedUntil = ""
			t.Form = sqlq.RowLock{}
		}, "FIFO", "Lease"},
		{"a statement with another name", "", func(t *sqlq.Table) { t.Statements.Ack = []string{"DELETE FROM own WHERE id = :nope"} }, "Statements.Ack", ":nope"},
		{"a statement without a fence", "", func(t *sqlq.Table) {
			t.Statements.Ack = []string{"DELETE FROM own WHERE id = :id AND try = :attempt"}
		}, "Statements.Ack", ":token"},
		{"a statement that is no SQL", "", func(t *sqlq.Table) {
			t.Statements.Retry = []string{"UPDATE own SET nope = 1 WHERE id = :id AND try = :attempt AND lock = :token"}
		}, "Statements.Retry", "rejected by the database"},
		{"a claim with row locks", "", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.RowLock{}
			t.Statements.Claim = "SELECT 1"
		}, "Statements", "require Lease"},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := fresh(t, Options{})
			sqltest.Exec(t, &db.db, ownDDL)
			invalid := sqltest.InvalidTableCase{SetupSQL: c.before, Change: c.change, Setting: c.setting, Message: c.wantText}
			invalid.Check(t, &db.db, ownTable())
		})
	}
}

func TestOpen_RejectsTooSmallPool(t *testing.T) {
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		small := openURL(t, db.Pool().Config().ConnString(), Options{MaxConns: 8})
		sqltest.CheckPoolTooSmall(t, small.Queue(q.Table()).Queue, 500, "raise the pool size to 10 connections or more")
	})
}

func TestOpen_ReportsMissingPrivileges(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	sqltest.Exec(t, &db.db, ownDDL)
	sqltest.Exec(t, &db.db, "CREATE TABLE dead (LIKE own INCLUDING ALL)")
	role := h.schema
	sqltest.Exec(t, &db.db, "CREATE ROLE "+role+" LOGIN PASSWORD 'settle'")
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP OWNED BY "+role+"; DROP ROLE "+role) })
	poor := openURL(t, strings.Replace(h.url, "://settle:settle@", "://"+role+":settle@", 1), Options{})
	q := poor.Queue(ownTable())
	r := settle.Registration{MaxAttempts: 3, DeadLetter: "dead"}

	e := sqltest.OpenError(t, q, r)
	assert.ErrorContains(t, e, "no such table", "a schema without USAGE is invisible")
	sqltest.Exec(t, &db.db, "GRANT USAGE ON SCHEMA "+role+" TO "+role)
	e = sqltest.OpenError(t, q, r)
	assert.Equal(t, "database", e.Setting)
	for _, wantText := range []string{`SELECT on "own"`, `UPDATE on "own"`, `DELETE on "own"`, `INSERT on "dead"`, `SELECT on "dead"`} {
		assert.ErrorContains(t, e, strings.Replace(wantText, " on ", ` on "`+role+`".`, 1))
	}
	sqltest.Exec(t, &db.db, "GRANT SELECT, UPDATE, DELETE ON own TO "+role+"; GRANT INSERT, SELECT (id) ON dead TO "+role)
	sqltest.Open(t, q, r)
	err := q.Publish(t.Context(), settle.Message{Body: []byte("x")})
	require.ErrorContains(t, err, "permission denied")
	assert.False(t, settle.IsPermanent(err), "it may be granted")
	assert.ErrorContains(t, q.CreateTable(t.Context()), "grant")
}

func TestOpen_MaxCrashesNeedsToReadCause(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	table := sqlq.Standard("jobs", "main")
	sqltest.Create(t, &db.db, table)
	q := openURL(t, h.role(t, db, ""), Options{}).Queue(table)
	others := sqltest.One[string](t, &db.db, "SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute WHERE attrelid = 'jobs'::regclass AND attnum > 0 AND attname <> 'cause'")
	sqltest.Exec(t, &db.db, "REVOKE SELECT ON jobs FROM "+h.schema+"; GRANT SELECT ("+others+") ON jobs TO "+h.schema)
	r := settle.Registration{MaxAttempts: 3, DeadLetter: "dead"}
	sqltest.Open(t, q, r)

	r.MaxCrashes = 1
	assert.ErrorContains(t, sqltest.OpenError(t, q, r), `SELECT on column "cause"`)
	sqltest.Exec(t, &db.db, "GRANT SELECT (cause) ON jobs TO "+h.schema)
	sqltest.Open(t, q, r)
}

// Publish fails too, but not permanently.
func TestOpen_RejectsReadOnlySetting(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Publish(t, q, "a")
	readOnly := openURL(t, withParam(h.url, "default_transaction_read_only", "on"), Options{}).Queue(q.Table())
	e := sqltest.OpenError(t, readOnly, settle.Registration{})
	assert.Equal(t, "default_transaction_read_only", e.Setting)
	err := readOnly.Publish(t.Context(), settle.Message{Body: []byte("b")})
	require.ErrorContains(t, err, "is read-only")
	assert.False(t, settle.IsPermanent(err))
	assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT attempt FROM jobs"))
}

// A connection can become read-only after a failover.
func TestClaim_DiscardsReadOnlyConnection(t *testing.T) {
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		theirs := openURL(t, withParam(db.Pool().Config().ConnString(), "pool_max_conns", "3"), Options{MaxConns: 3})
		c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{})
		for _, idle := range theirs.pool.AcquireAllIdle(t.Context()) {
			_, err := idle.Exec(t.Context(), "SET default_transaction_read_only = on")
			require.NoError(t, err)
			idle.Release()
		}
		sqltest.Publish(t, q, "a")
		require.Eventually(t, func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			n, _ := c.Receive(ctx, make([]*settle.Delivery, 1))
			return n == 1
		}, deadline, time.Millisecond)
	})
}

func TestConsumer_SurvivesReadOnlyPeriod(t *testing.T) {
	t.Parallel()
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		sqltest.Publish(t, q, "a", "b")
		schema := sqltest.One[string](t, &db.db, "SELECT current_schema()::text")
		role := schema
		sqltest.Exec(t, &db.db, "CREATE ROLE "+role+" LOGIN SUPERUSER PASSWORD 'settle'")
		t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP ROLE "+role) })
		theirs := openURL(t, strings.Replace(db.Pool().Config().ConnString(), "://settle:settle@", "://"+role+":settle@", 1), Options{})
		c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{Workers: 2})
		d := sqltest.Receive(t, c, 1)[0]
		end := func(setting string) {
			sqltest.Exec(t, &db.db, "ALTER ROLE "+role+" SET default_transaction_read_only = "+setting)
			if sqltest.Leased(q.Table()) { // these sessions hold no locks, so force them to reconnect
				sqltest.Exec(t, &db.db, "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = $1", role)
			}
		}
		end("on")
		err := sqltest.Settle(c, d, ack)
		end("off")
		if err != nil {
			require.Eventually(t, func() bool { return sqltest.Settle(c, d, ack) == nil }, deadline, 10*time.Millisecond)
		}
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
		assert.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

func TestOpen_RejectsInvalidOptionsAndDSNs(t *testing.T) {
	t.Parallel()
	var config *settle.ConfigError
	for _, o := range []Options{{Poll: -1}, {MaxConns: -1}, {NotifyEvery: -1}} {
		_, err := Open("postgres://x", o)
		require.ErrorAs(t, err, &config)
		assert.ErrorContains(t, err, "negative")
	}
	_, err := Open("postgres://user:secret@host:nope/", Options{})
	require.ErrorAs(t, err, &config)
	assert.NotContains(t, err.Error(), "secret")
	_, err = Wrap(nil, Options{})
	require.ErrorAs(t, err, &config)
	pool, err := pgxpool.New(t.Context(), "postgres://127.0.0.1:1/nowhere")
	require.NoError(t, err)
	defer pool.Close()
	_, err = Wrap(pool, Options{MaxConns: 5})
	require.ErrorAs(t, err, &config)
}

// A wrong password or database is a ConfigError. An unreachable server is not, so it is retried.
func TestOpen_LoginErrorsAreFinal(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Postgres)
	for _, c := range []struct {
		url   string
		final bool
	}{
		{strings.Replace(url, ":settle@", ":wrong@", 1), true},
		{inDatabase(t, url, "nowhere"), true},
		{"postgres://settle:secret@127.0.0.1:1/settle?sslmode=disable", false},
	} {
		db := openURL(t, c.url, Options{})
		_, err := db.Queue(sqlq.Standard("jobs", "main")).Open(t.Context(), sqltest.Registration(settle.Registration{}))
		require.Error(t, err)
		var config *settle.ConfigError
		assert.Equal(t, c.final, errors.As(err, &config), "%v", err)
		assert.NotContains(t, err.Error(), "wrong")
		assert.NotContains(t, err.Error(), "secret")
	}
}

// Each problem gets one warning that includes the fix.
func TestOpen_WarnsOfWeakenedGuarantees(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		settings []string
		ddl      string // of own; empty: as ownDDL with an index
		change   func(*sqlq.Table)
		wantText string // empty: nothing
	}{
		{"nothing", nil, "", nil, ""},
		{"no index", nil, ownDDL, nil, `run: CREATE INDEX CONCURRENTLY "own_claim" ON "own" ("due", "id")`},
		{"no index by priority", nil, "", func(t *sqlq.Table) {
			t.Priority = "prio"
			t.RetryAfter = "strict"
		}, `("prio" DESC, "strict", "id")`},
		{"an index by priority", nil, ownDDL + "; CREATE INDEX ON own (prio DESC, strict, id)", func(t *sqlq.Table) {
			t.Priority = "prio"
			t.RetryAfter = "strict"
		}, ""},
		{"priorities where RetryAfter may be NULL", nil, ownDDL + "; CREATE INDEX ON own (prio DESC, due NULLS FIRST, id)", func(t *sqlq.Table) { t.Priority = "prio" }, "declare it NOT NULL"},
		{"no index of the group", nil, "", func(t *sqlq.Table) {
			t.Group = "grp"
			t.GroupValue = "x"
		}, `("grp", "due", "id")`},
		{"an index over processed rows", nil, "", func(t *sqlq.Table) { t.ProcessedAt = "done" }, `("due", "id") WHERE "done" IS NULL`},
		{"nothing to index but the id", nil, ownDDL, func(t *sqlq.Table) { t.RetryAfter = "" }, ""},
		{"commits that do not wait for the disk", []string{"synchronous_commit", "off"}, "", nil, "synchronous_commit"},
		{"a timeout in transactions", []string{"idle_in_transaction_session_timeout", "10s"}, "", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.RowLock{}
		}, "10s"},
		{"a timeout in transactions that leases do not have", []string{"idle_in_transaction_session_timeout", "10s"}, "", nil, ""},
		{"a time without zone beside another zone", []string{"timezone", "Asia/Tokyo"}, ownDDL + "; CREATE INDEX ON own (stamp, id)", func(t *sqlq.Table) { t.RetryAfter = "stamp" }, "use timestamptz"},
		{"a time without zone in UTC", []string{"timezone", "UTC"}, ownDDL + "; CREATE INDEX ON own (stamp NULLS FIRST, id); CREATE INDEX ON own (stamp, id)", func(t *sqlq.Table) { t.RetryAfter = "stamp" }, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newHome(t, services.Postgres)
			url := h.url
			if c.settings != nil {
				url = withParam(url, c.settings[0], c.settings[1])
			}
			db := openURL(t, url, Options{})
			if c.ddl == "" {
				c.ddl = ownDDL + "; CREATE INDEX ON own (due, id)"
			}
			sqltest.Exec(t, &db.db, c.ddl)
			table := ownTable()
			if c.change != nil {
				c.change(&table)
			}
			var warnings []string
			sqltest.Open(t, db.Queue(table), settle.Registration{Notify: func(n settle.Notice) {
				if n.Kind == settle.NoticeWeakened {
					warnings = append(warnings, n.Err.Error())
				}
			}})
			if c.wantText == "" {
				assert.Empty(t, warnings)
				return
			}
			require.Len(t, warnings, 1)
			assert.Contains(t, warnings[0], c.wantText)
			if _, sql, ok := strings.Cut(warnings[0], "run: "); ok {
				sqltest.Exec(t, &db.db, sql)
				warnings = nil
				sqltest.Open(t, db.Queue(table), settle.Registration{Notify: func(n settle.Notice) { warnings = append(warnings, fmt.Sprint(n.Err)) }})
				assert.Empty(t, warnings, "the suggested index resolves the warning")
			}
		})
	}
}

// logCommitSettings adds a trigger that logs the commit mode and isolation level of each INSERT in
// the table seen. The trigger sleeps, so that concurrent publishers each need a connection.
func logCommitSettings(t *testing.T, db *DB, table string) {
	t.Helper()
	sqltest.Exec(t, &db.db, `CREATE TABLE seen (level text)`)
	sqltest.Exec(t, &db.db, `CREATE FUNCTION see() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
		INSERT INTO seen VALUES (current_setting('synchronous_commit') || ', ' || current_setting('transaction_isolation')); PERFORM pg_sleep(0.1); RETURN NEW; END $$`)
	sqltest.Exec(t, &db.db, `CREATE TRIGGER see BEFORE INSERT ON `+table+` FOR EACH ROW EXECUTE FUNCTION see()`)
}

// Publish commits synchronously and at READ COMMITTED, regardless of the session's defaults.
func TestPublishIsDurable(t *testing.T) {
	t.Parallel()
	for session, commits := range map[string]string{"off": "on", "on": "on", "local": "local"} {
		t.Run(session, func(t *testing.T) {
			h := newHome(t, services.Postgres)
			db := openURL(t, withParam(withParam(h.url, "synchronous_commit", session), "default_transaction_isolation", "serializable"), Options{})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			logCommitSettings(t, db, "jobs")
			sqltest.Publish(t, q, "a")
			assert.Equal(t, commits+", read committed", sqltest.One[string](t, &db.db, "SELECT level FROM seen"))
			assert.Equal(t, session, sqltest.One[string](t, &db.db, "SHOW synchronous_commit"), "the session's setting is unchanged")
		})
	}
}

// A handler's SET stays on its pooled connection, but must not weaken a later Publish.
func TestPublish_IgnoresSessionSettingsOfHandlers(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := openURL(t, h.url, Options{MaxConns: 3})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	other := newQueue(t, db, sqlq.Standard("others", "main"))
	logCommitSettings(t, db, "others")
	sqltest.Publish(t, q, "a", "b", "c")
	handled := make(chan error)
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		HandleTx(rt, q, func(ctx context.Context, tx pgx.Tx, _ *settle.Delivery) settle.Outcome {
			_, err := tx.Exec(ctx, "SET synchronous_commit = off; SET default_transaction_isolation = 'serializable'")
			handled <- err
			return settle.Ack()
		}, settle.Options{Workers: 1})
	})
	for range 3 {
		require.NoError(t, <-handled)
	}
	sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs")
	require.NoError(t, stop())
	var publishing sync.WaitGroup
	for range 3 { // one for each connection of the pool
		publishing.Go(func() { assert.NoError(t, other.Publish(t.Context(), settle.Message{})) })
	}
	publishing.Wait()
	assert.Equal(t, "on, read committed", sqltest.One[string](t, &db.db, "SELECT string_agg(DISTINCT level, '; ') FROM seen"))
}
