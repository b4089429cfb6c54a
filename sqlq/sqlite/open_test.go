package sqlite

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

const ownDDL = `CREATE TABLE own (id INTEGER PRIMARY KEY, body TEXT, try INTEGER, due INTEGER, lock INTEGER, done INTEGER, prio INTEGER, head TEXT, grp TEXT, key TEXT,
	text TEXT, strict_lock INTEGER NOT NULL DEFAULT 0, gen INTEGER GENERATED ALWAYS AS (id + 1), real REAL, stamp DATETIME UNIQUE)`

func ownTable() sqlq.Table {
	return sqlq.Table{Name: "own", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "lock"}
}

// Open rejects an unusable table with an error that names the setting and the problem.
func TestOpen_RejectsInvalidTables(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		change   func(*sqlq.Table)
		setting  string
		wantText string
	}{
		{"no name", func(t *sqlq.Table) { t.Name = "" }, "Name", "empty"},
		{"no such table", func(t *sqlq.Table) { t.Name = "nope" }, "Name", "no such table"},
		{"no id", func(t *sqlq.Table) { t.ID = "" }, "ID", "empty"},
		{"no payload", func(t *sqlq.Table) { t.Payload = "" }, "Payload", "empty"},
		{"no such column", func(t *sqlq.Table) { t.Attempt = "nope" }, "Attempt", `"try"`},
		{"two roles", func(t *sqlq.Table) { t.RetryAfter = "lock" }, "LockedUntil", "already has the role RetryAfter"},
		{"a NUL in a name", func(t *sqlq.Table) { t.Key = "k\x00" }, "Key", "NUL"},
		{"a group without a value", func(t *sqlq.Table) { t.Group = "grp" }, "GroupValue", "without GroupValue"},
		{"a value without a group", func(t *sqlq.Table) { t.GroupValue = "x" }, "Group", "without Group"},
		{"an id that is not unique", func(t *sqlq.Table) { t.ID = "key" }, "ID", "not unique"},
		{"an id that is a time", func(t *sqlq.Table) { t.ID = "stamp" }, "ID", `"DATETIME"`},
		{"an attempt that is text", func(t *sqlq.Table) { t.Attempt = "text" }, "Attempt", `"TEXT"`},
		{"a time that is text", func(t *sqlq.Table) { t.RetryAfter = "text" }, "RetryAfter", "microseconds"},
		{"a time that is DATETIME", func(t *sqlq.Table) { t.LockedUntil = "stamp" }, "LockedUntil", "microseconds"},
		{"a priority that is REAL", func(t *sqlq.Table) { t.Priority = "real" }, "Priority", `"REAL"`},
		{"a group that is a number", func(t *sqlq.Table) {
			t.Group = "prio"
			t.GroupValue = "x"
		}, "Group", "text"},
		{"a lock that is NOT NULL", func(t *sqlq.Table) { t.LockedUntil = "strict_lock" }, "LockedUntil", "NOT NULL"},
		{"a generated attempt", func(t *sqlq.Table) { t.Attempt = "gen" }, "Attempt", "generated"},
		{"a lease without a lock column", func(t *sqlq.Table) { t.LockedUntil = "" }, "LockedUntil", "Lease"},
		{"a lease that is too short", func(t *sqlq.Table) { t.Form = sqlq.Lease{For: time.Millisecond} }, "Lease.For", "too short"},
		{"a negative lease", func(t *sqlq.Table) { t.Form = sqlq.Lease{For: -1} }, "Lease.For", "too short"},
		{"row locks", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.RowLock{}
		}, "Form", "no row locks"},
		{"a lock pattern without a column", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.AdvisoryLock{Key: "jobs"}
		}, "AdvisoryLock.Key", "names no column"},
		{"a lock pattern that does not close", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.AdvisoryLock{Key: "{id"}
		}, "AdvisoryLock.Key", "close"},
		{"a lock pattern with empty braces", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.AdvisoryLock{Key: "{}"}
		}, "AdvisoryLock.Key", "empty braces"},
		{"a lock pattern with another column", func(t *sqlq.Table) {
			t.LockedUntil = ""
			t.Form = sqlq.AdvisoryLock{Key: "{nope}"}
		}, "AdvisoryLock.Key", `"nope"`},
		{"FIFO without a lease", func(t *sqlq.Table) {
			t.FIFO = true
			t.LockedUntil = ""
			t.Form = sqlq.AdvisoryLock{Key: "{id}"}
		}, "FIFO", "Lease"},
		{"FIFO with priorities", func(t *sqlq.Table) {
			t.FIFO = true
			t.Priority = "prio"
		}, "FIFO", "Priority"},
		{"FIFO with a RetryAfter that may be NULL", func(t *sqlq.Table) { t.FIFO = true }, "RetryAfter", "NULL"},
		{"a statement with another name", func(t *sqlq.Table) { t.Statements.Ack = []string{"DELETE FROM own WHERE id = :nope"} }, "Statements.Ack", ":nope"},
		{"a statement without a fence", func(t *sqlq.Table) {
			t.Statements.Ack = []string{"DELETE FROM own WHERE id = :id AND try = :attempt"}
		}, "Statements.Ack", ":token"},
		{"a statement that is no SQL", func(t *sqlq.Table) {
			t.Statements.Retry = []string{"UPDATE own SET nope = 1 WHERE id = :id AND try = :attempt AND lock = :token"}
		}, "Statements.Retry", "rejected by the database"},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.Exec(t, &db.db, ownDDL)
			invalid := sqltest.InvalidTableCase{Change: c.change, Setting: c.setting, Message: c.wantText}
			q := invalid.Check(t, &db.db, ownTable())
			if !strings.HasPrefix(c.setting, "Statements") && c.setting != "AdvisoryLock.Key" {
				var config *settle.ConfigError
				require.ErrorAs(t, q.Publish(t.Context(), settle.Message{}), &config, "Publish must return the same error")
				assert.Equal(t, c.setting, config.Setting)
			}
		})
	}
}

func TestOpen_RejectsInvalidDeadLetterSettings(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		change   func(*sqlq.Table)
		r        settle.Registration
		setting  string
		wantText string
	}{
		{"a cap without a dead letter", nil, settle.Registration{MaxAttempts: 3}, "DeadLetter", "NoDeadLetter"},
		{"a cap without a column to count in", func(t *sqlq.Table) { t.Attempt = "" }, settle.Registration{MaxAttempts: 3, DeadLetter: "dead"}, "MaxAttempts", "Attempt column"},
		{"the queue itself, as a table", nil, settle.Registration{MaxAttempts: 3, DeadLetter: "own"}, "DeadLetter", "itself"},
		{"the queue itself, as a table by its prefix", nil, settle.Registration{MaxAttempts: 3, DeadLetter: "table:own"}, "DeadLetter", "itself"},
		{"the queue itself, in another case", nil, settle.Registration{MaxAttempts: 3, DeadLetter: "OWN"}, "DeadLetter", "itself"},
		{"the queue itself, as a group", func(t *sqlq.Table) {
			t.Group = "grp"
			t.GroupValue = "main"
		}, settle.Registration{MaxAttempts: 3, DeadLetter: "main"}, "DeadLetter", "itself"},
		{"the table itself, beside groups", func(t *sqlq.Table) {
			t.Group = "grp"
			t.GroupValue = "main"
		}, settle.Registration{MaxAttempts: 3, DeadLetter: "table:own"}, "DeadLetter", "itself"},
		{"nothing", nil, settle.Registration{MaxAttempts: 3, DeadLetter: "table:"}, "DeadLetter", "not a valid name"},
		{"no such table", nil, settle.Registration{MaxAttempts: 3, DeadLetter: "nope"}, "DeadLetter", "no table"},
		{"a table without a role's column", nil, settle.Registration{MaxAttempts: 3, DeadLetter: "poor"}, "DeadLetter", `"lock"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := openFile(t, Options{})
			sqltest.Exec(t, &db.db, ownDDL)
			sqltest.Exec(t, &db.db, "CREATE TABLE poor (id INTEGER, body TEXT, try INTEGER, due INTEGER)")
			table := ownTable()
			if c.change != nil {
				c.change(&table)
			}
			err := sqltest.OpenError(t, db.Queue(table), c.r)
			assert.Equal(t, c.setting, err.Setting, "%v", err)
			assert.ErrorContains(t, err, c.wantText)
		})
	}
}

func TestOpen_RejectsInvalidPathsAndOptions(t *testing.T) {
	t.Parallel()
	for _, path := range []string{"", ":memory:", "file:x.db?mode=memory", "a.db\x00b"} {
		_, err := Open(path, Options{})
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config, path)
	}
	for _, o := range []Options{{Poll: -1}, {BusyTimeout: -1}} {
		_, err := Open("x.db", o)
		require.ErrorContains(t, err, "negative")
	}
	_, err := Wrap(nil, Options{})
	require.ErrorContains(t, err, "nil")
}

// An unusable database file is reported by the queue's Open, and by any other call that needs the
// file.
func TestOpen_ReportsUnusableFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	noDB := filepath.Join(dir, "text.db")
	require.NoError(t, os.WriteFile(noDB, []byte(strings.Repeat("this is no database. ", 500)), 0o600))
	for _, c := range []struct{ path, wantText string }{
		{filepath.Join(dir, "no", "such", "dir.db"), "cannot be opened"},
		{dir, "cannot be opened"},
		{noDB, "not a SQLite database"},
	} {
		db := openPath(t, c.path, Options{})
		q := db.Queue(leased(time.Minute))
		err := sqltest.OpenError(t, q, settle.Registration{})
		assert.ErrorContains(t, err, c.wantText)
		assert.ErrorContains(t, err, c.path, "the error must name the file")
		assert.ErrorContains(t, q.Publish(t.Context(), settle.Message{}), c.wantText)
		assert.ErrorContains(t, q.CreateTable(t.Context()), c.wantText)
	}
}

func TestAReadOnlyDatabaseIsRefused(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "q.db")
	q := newQueue(t, openPath(t, path, Options{}), leased(time.Minute))
	sqltest.Publish(t, q, "a")
	pool, err := sql.Open("sqlite", "file:"+path+"?mode=ro")
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	read := db.Queue(leased(time.Minute))
	assert.ErrorContains(t, sqltest.OpenError(t, read, settle.Registration{}), "read-only")
	assert.ErrorContains(t, read.Publish(t.Context(), settle.Message{}), "read-only")
	assert.Equal(t, 1, sqltest.One[int](t, &q.db.db, "SELECT attempt FROM jobs"))
}

// A locked database is a temporary error, so the runtime retries until its StartTimeout.
func TestOpen_LockedDatabaseIsTemporary(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "q.db")
	db := openPath(t, path, Options{BusyTimeout: 50 * time.Millisecond})
	q := newQueue(t, db, leased(time.Minute))
	tx, err := db.SQL().Begin()
	require.NoError(t, err)
	_, err = q.Open(t.Context(), sqltest.Registration(settle.Registration{}))
	require.ErrorContains(t, err, "locked")
	require.ErrorContains(t, err, "BusyTimeout")
	var config *settle.ConfigError
	require.NotErrorAs(t, err, &config)
	err = q.Publish(t.Context(), settle.Message{})
	require.ErrorContains(t, err, "locked")
	require.False(t, settle.IsPermanent(err))
	require.NoError(t, tx.Rollback())
	sqltest.Open(t, q, settle.Registration{})
}

// A database at its size limit rejects new messages and loses none.
func TestAFullDiskLosesNothing(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	unlimited := newQueue(t, openPath(t, path, Options{}), leased(time.Minute))
	pool, err := sql.Open("sqlite", dsn(path, time.Second, "NORMAL")+"&_pragma=max_page_count(40)")
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	q := db.Queue(leased(time.Minute))
	body := []byte(strings.Repeat("x", 10_000))
	sent := 0
	for {
		err := q.Publish(t.Context(), settle.Message{Body: body})
		if err == nil {
			sent++
			continue
		}
		require.ErrorContains(t, err, "full")
		require.ErrorContains(t, err, "free some space")
		require.False(t, settle.IsPermanent(err), "space may be freed later")
		break
	}
	require.NotZero(t, sent)
	// A claim may need a new page too. If it gets none, it fails and claims nothing.
	c := sqltest.Open(t, q, settle.Registration{Workers: 100})
	if _, err := c.Receive(t.Context(), make([]*settle.Delivery, 100)); err != nil {
		require.ErrorContains(t, err, "full")
		var config *settle.ConfigError
		require.NotErrorAs(t, err, &config, "the error must be retryable")
		require.Equal(t, sent, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs WHERE attempt = 1 AND locked_until IS NULL"))
	}
	c = sqltest.Open(t, unlimited, settle.Registration{Workers: 100})
	sqltest.Exec(t, &unlimited.db.db, "UPDATE jobs SET locked_until = NULL")
	for n := sent; n > 0; {
		ds := sqltest.Receive(t, c, 3)
		n -= len(ds)
		for _, d := range ds {
			require.NoError(t, sqltest.Settle(c, d, ack))
		}
	}
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: body}), "the acks freed space")
}

// The WAL grows while a reader is open, and is truncated after the reader closes.
func TestTheWALIsCutBack(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	size := func() int64 {
		wal, err := os.Stat(db.path + "-wal")
		require.NoError(t, err)
		return wal.Size()
	}
	reader, err := db.SQL().QueryContext(t.Context(), "SELECT name FROM sqlite_schema")
	require.NoError(t, err)
	defer reader.Close()
	require.True(t, reader.Next())
	const body = 4 << 20
	for range maxWAL/body + 1 {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: make([]byte, body)}))
	}
	require.Greater(t, size(), int64(maxWAL))

	require.NoError(t, reader.Close())
	for range 2 { // the first ends with a checkpoint, and the second restarts the WAL
		require.NoError(t, q.Publish(t.Context(), settle.Message{}))
	}
	assert.LessOrEqual(t, size(), int64(maxWAL))
}

func TestWrap(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "q.db")
	pool, err := sql.Open("sqlite", path) // no pragma, no _txlock
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	q := newQueue(t, db, leased(time.Minute))
	warnings := sqltest.OpenWarnings(t, q, settle.Options{})
	require.Len(t, warnings, 1)
	assert.Contains(t, warnings[0], "PRAGMA journal_mode = WAL")
	sqltest.Publish(t, q, "a")
	c, err := q.Open(t.Context(), sqltest.Registration(settle.Registration{}))
	require.NoError(t, err)
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
	require.NoError(t, c.Close(t.Context()))
	require.NoError(t, db.Close())
	require.NoError(t, pool.Ping(), "a wrapped database stays open")

	pool.SetMaxOpenConns(3)
	narrow, err := Wrap(pool, Options{})
	require.NoError(t, err)
	sqltest.Open(t, narrow.Queue(leased(time.Minute)), settle.Registration{}) // the pool is large enough for one consumer
	assert.Equal(t, "SetMaxOpenConns", sqltest.OpenError(t, narrow.Queue(leased(time.Minute)), settle.Registration{}).Setting)

	memory, err := sql.Open("sqlite", ":memory:")
	require.NoError(t, err)
	defer memory.Close()
	inMemory, err := Wrap(memory, Options{})
	require.NoError(t, err)
	assert.ErrorContains(t, sqltest.OpenError(t, inMemory.Queue(leased(time.Minute)), settle.Registration{}), "in-memory")
}

// CreateTable rejects an existing table that lacks columns, before it creates any index. SQLite
// would treat the unknown column names as text constants, and the index would be wrong once the
// columns were added.
func TestCreateTableRefusesATableWithoutItsColumns(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "q.db")
	db, err := Open(path, Options{})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().Exec(`CREATE TABLE jobs (id INTEGER PRIMARY KEY, payload TEXT); INSERT INTO jobs (payload) VALUES ('a'), ('b')`)
	require.NoError(t, err)
	q := db.Queue(sqlq.Standard("jobs", "emails"))
	var config *settle.ConfigError
	require.ErrorAs(t, q.CreateTable(t.Context()), &config)
	assert.Equal(t, "Group", config.Setting)
	_, err = db.SQL().Exec(q.Schema()) // the exported schema must fail too
	assert.ErrorContains(t, err, "no such column")
	var made int
	require.NoError(t, db.SQL().QueryRow(`SELECT count(*) FROM sqlite_schema WHERE tbl_name = 'jobs' AND type = 'index'`).Scan(&made))
	assert.Zero(t, made, "no index may be created")
}

func TestHandleTxWithoutItsQueueOrHandler(t *testing.T) {
	t.Parallel()
	handler := func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() }
	db, err := Open(filepath.Join(t.TempDir(), "q.db"), Options{})
	require.NoError(t, err)
	defer db.Close()
	for _, c := range []struct {
		queue   *Queue
		handler func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome
		setting string
	}{{nil, handler, "Source"}, {db.Queue(sqlq.Standard("jobs", "a")), nil, "Handler"}} {
		rt := &settle.Runtime{}
		HandleTx(rt, c.queue, c.handler, settle.Options{})
		var config *settle.ConfigError
		require.ErrorAs(t, rt.Run(t.Context()), &config)
		assert.Equal(t, c.setting, config.Setting)
	}
}

// A queue without a group on a table with several queues would claim the rows of all of them.
// CreateTable and Open fail. Open only warns of another required column, which may have any purpose.
func TestOpen_ReportsMissingGroup(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{})
	newQueue(t, db, sqlq.Standard("jobs", "emails"))
	q := db.Queue(sqlq.Standard("jobs", ""))
	var config *settle.ConfigError
	require.ErrorAs(t, q.CreateTable(t.Context()), &config)
	assert.Equal(t, "Group", config.Setting)
	assert.Contains(t, config.Reason, `required column "queue"`)
	assert.Equal(t, "GroupValue", sqltest.OpenError(t, q, settle.Registration{}).Setting)
	topics := sqlq.Standard("topics", "emails")
	topics.Group = "topic"
	newQueue(t, db, topics)
	warnings := sqltest.OpenWarnings(t, db.Queue(sqlq.Standard("topics", "")), settle.Options{})
	assert.Contains(t, strings.Join(warnings, "\n"), `required column "topic" has no role`)
	assert.Empty(t, sqltest.OpenWarnings(t, db.Queue(sqlq.Standard("jobs", "emails")), settle.Options{}))
}

func TestCreateTableAndSchema(t *testing.T) {
	t.Parallel()
	for _, p := range plans() {
		if p.DDL != "" {
			continue
		}
		t.Run(p.Name, func(t *testing.T) {
			db := openFile(t, Options{})
			q := db.Queue(p.Table)
			require.NoError(t, q.CreateTable(t.Context()))
			sqltest.Publish(t, q, "kept")
			require.NoError(t, q.CreateTable(t.Context()), "an existing table must be left unchanged")
			n, err := q.Len(t.Context())
			require.NoError(t, err)
			assert.Equal(t, 1, n)

			byText := openFile(t, Options{})
			sqltest.Exec(t, &byText.db, q.Schema())
			const all = "SELECT group_concat(name || coalesce(sql, '') ORDER BY name) FROM sqlite_schema WHERE name NOT LIKE 'sqlite%'"
			assert.Equal(t, sqltest.One[string](t, &db.db, all), sqltest.One[string](t, &byText.db, all))
			sqltest.Exec(t, &byText.db, "INSERT INTO jobs (payload"+group(p, ", queue")+") VALUES ('by hand'"+group(p, ", 'main'")+")")
			c := sqltest.Open(t, byText.Queue(p.Table), settle.Registration{})
			assert.Equal(t, []string{"by hand"}, sqltest.Bodies(sqltest.Receive(t, c, 1)), "a row with default values must be due")
		})
	}
}

func group(p sqltest.Golden, s string) string {
	if p.Table.Group == "" {
		return ""
	}
	return s
}

// Several processes can create the same database file concurrently.
func TestCreateTable_ConcurrentlyOnNewFile(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "q.db")
	errs := make(chan error, 8)
	for range cap(errs) {
		db := openPath(t, path, Options{})
		go func() { errs <- db.Queue(leased(time.Minute)).CreateTable(context.Background()) }()
	}
	for range cap(errs) {
		require.NoError(t, <-errs)
	}
}

func TestPathsHoldAnything(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for i, name := range []string{"a b.db", "q?mode=ro.db", "100%.db", "a#b&c=d.db", "é;'\".db"} {
		path := filepath.Join(dir, name)
		q := newQueue(t, openPath(t, path, Options{}), leased(time.Minute))
		sqltest.Publish(t, q, fmt.Sprint(i))
		_, err := os.Stat(path)
		require.NoError(t, err)
	}
}

// A relative path is resolved when Open is called, and applies to later connections too.
func TestARelativePathStaysWhereItWas(t *testing.T) {
	here := t.TempDir()
	there := t.TempDir()
	t.Chdir(here)
	db := openPath(t, "q.db", Options{})
	q := newQueue(t, db, leased(time.Minute))
	t.Chdir(there)
	sqltest.Publish(t, q, "a")
	var held []*sql.Conn
	for range 3 {
		conn, err := db.SQL().Conn(t.Context())
		require.NoError(t, err)
		held = append(held, conn)
		var n int
		require.NoError(t, conn.QueryRowContext(t.Context(), "SELECT count(*) FROM jobs").Scan(&n))
		assert.Equal(t, 1, n)
	}
	for _, conn := range held {
		require.NoError(t, conn.Close())
	}
}

// Table.Schema can name an attached database.
func TestATableInAnAttachedDatabase(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	pool, err := sql.Open("sqlite", dsn(filepath.Join(dir, "main.db"), time.Second, "NORMAL")+"&_pragma="+
		"foreign_keys(0)%3BATTACH+'"+filepath.Join(dir, "side.db")+"'+AS+side")
	require.NoError(t, err)
	defer pool.Close()
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	table := leased(time.Minute)
	table.Schema = "side"
	q := newQueue(t, db, table)
	require.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM side.sqlite_schema WHERE name = 'jobs'"))
	sqltest.Publish(t, q, "a")
	require.Len(t, sqltest.OpenWarnings(t, q, settle.Options{}), 0)
	c := sqltest.Open(t, q, settle.Registration{})
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
}
