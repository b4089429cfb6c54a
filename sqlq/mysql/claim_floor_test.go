package mysql

import (
	"context"
	"database/sql"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// claimRecorder keeps the latest claim that has started at a cursor, and the latest that has not.
type claimRecorder struct {
	engine.DB
	fromCursor, fromStart atomic.Pointer[engine.Step]
	conflicts             atomic.Int64 // claims that have failed with erRecordChanged
}

type claimRecorderConn struct {
	engine.Conn
	to *claimRecorder
}

func (r *claimRecorder) Conn(ctx context.Context) (engine.Conn, error) {
	c, err := r.DB.Conn(ctx)
	return claimRecorderConn{c, r}, err
}

func (c claimRecorderConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	isFloors := func(arg any) bool {
		_, ok := arg.(floors)
		return ok
	}
	for _, step := range first {
		if slices.ContainsFunc(step.Args, isFloors) {
			c.to.fromCursor.Store(&step)
		} else if step.Walk {
			c.to.fromStart.Store(&step)
		}
	}
	tx, err := c.Conn.Begin(ctx, first...)
	if errorNumber(err) == erRecordChanged {
		c.to.conflicts.Add(1)
	}
	return tx, err
}

// pagesVisited runs a claim's query and counts the index pages that it has visited. The servers' counts
// of rows leave out dead entries. MariaDB reports page accesses, and MySQL has one lock structure per page.
func pagesVisited(t *testing.T, s services.Service, db *DB, claim *engine.Step) (pages int) {
	t.Helper()
	require.NotNil(t, claim)
	texts, err := inline(claim.SQL, claim.Args)
	require.NoError(t, err)
	tx, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	require.NoError(t, err)
	defer tx.Rollback()
	var report, pattern string
	if s == services.MariaDB {
		require.NoError(t, tx.QueryRow(strings.Replace(texts[0], "SELECT", "ANALYZE FORMAT=JSON SELECT", 1)).Scan(&report))
		pattern = `"pages_accessed": (\d+)`
	} else {
		var session string
		_, err := tx.Exec(texts[0])
		require.NoError(t, err)
		require.NoError(t, tx.QueryRow("SELECT CONNECTION_ID()").Scan(&session))
		require.NoError(t, tx.QueryRow("SHOW ENGINE INNODB STATUS").Scan(new(string), new(string), &report))
		pattern = `(\d+) lock struct.*\nMySQL thread id ` + session + ","
	}
	counts := regexp.MustCompile(pattern).FindAllStringSubmatch(report, -1)
	require.NotEmpty(t, counts, report)
	for _, count := range counts {
		n, err := strconv.Atoi(count[1])
		require.NoError(t, err)
		pages += n
	}
	return pages
}

// awaitOlderWriters waits until the write transactions that are open anywhere on a MariaDB server have ended.
// While one is older than an index page's last change, a plain read also visits the row of each entry there.
func awaitOlderWriters(t *testing.T, s services.Service, db *DB) {
	t.Helper()
	if s != services.MariaDB {
		return
	}
	writer := regexp.MustCompile(`---TRANSACTION \d+,`) // a reader has no number
	writers := func() []string {
		var report string
		assert.NoError(t, db.SQL().QueryRow("SHOW ENGINE INNODB STATUS").Scan(new(string), new(string), &report))
		return writer.FindAllString(report, -1)
	}
	older := writers()
	isOlder := func(name string) bool { return slices.Contains(older, name) }
	require.Eventually(t, func() bool { return !slices.ContainsFunc(writers(), isOlder) }, services.Patience(3*time.Minute), 50*time.Millisecond)
}

func TestClaim_SkipsTheJobsThatASnapshotRetains(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.ExtendedOnMariaDB.Declare(t, string(s))
		dsn := sqltest.NewDatabaseOn(t, sqltest.MySQL, s)
		direct := openDSN(t, dsn, Options{})
		table := sqlq.Jobs("jobs", "main")
		newQueue(t, direct, table)
		const finished = 30_000 // the first 200 have a higher priority
		insertRows(t, direct, finished+10, "queue, payload, retry_after, priority", "'main', 'usual', '1999-01-01', n.i < 200")
		snapshot, err := direct.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
		require.NoError(t, err)
		defer snapshot.Rollback()
		require.NoError(t, snapshot.QueryRow("SELECT MAX(id) FROM jobs").Scan(new(int)))
		sqltest.Exec(t, &direct.db, "UPDATE jobs SET processed_at = UTC_TIMESTAMP(6) ORDER BY id LIMIT "+strconv.Itoa(finished))

		claims := new(claimRecorder)
		var recorded []*engine.Step
		sqltest.OnFakeClock(t, sqltest.MySQL, dsn, func(t *testing.T, connect func() *sqltest.ClockLine) { // no full scan becomes due
			db := openDSN(t, connect().DSN, Options{})
			q := db.Queue(table)
			c := sqltest.Open(t, q, settle.Registration{})
			claims.DB = db.db.DB
			db.db.DB = claims
			require.Equal(t, []string{"usual", "usual"}, sqltest.Drain(t, c, 2))
			recorded = append(recorded, claims.fromCursor.Swap(nil))

			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("urgent"), Priority: 5}, settle.Message{Body: []byte("high"), Priority: 2}))
			require.Equal(t, []string{"urgent", "high", "usual", "usual"}, sqltest.Drain(t, c, 4))
			recorded = append(recorded, claims.fromCursor.Swap(nil))
		})
		awaitOlderWriters(t, s, direct)
		full := pagesVisited(t, s, direct, claims.fromStart.Load())
		assert.Less(t, full, finished/50, "a full scan visits a page for each entry")
		for i, claim := range recorded {
			assert.Less(t, pagesVisited(t, s, direct, claim), full/4, "claim %d", i)
		}
	})
}

// Each priority has its own position, whose id may be any text.
func TestClaim_KeepsTheOrderOfPrioritiesFromItsCursor(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.OnFakeClock(t, sqltest.MySQL, sqltest.NewDatabaseOn(t, sqltest.MySQL, s), func(t *testing.T, connect func() *sqltest.ClockLine) {
			db := openDSN(t, connect().DSN, Options{})
			sqltest.Exec(t, &db.db, "CREATE TABLE own (id VARCHAR(20) COLLATE utf8mb4_bin PRIMARY KEY, body TEXT, level INT, due DATETIME(6), "+
				"leased DATETIME(6), KEY (level DESC, due, id))")
			q := db.Queue(sqlq.Table{Name: "own", ID: "id", Payload: "body", Priority: "level", RetryAfter: "due", LockedUntil: "leased"})
			insert := func(level any, ids ...string) {
				for _, id := range ids {
					sqltest.Exec(t, &db.db, "INSERT INTO own (id, body, level) VALUES (?, ?, ?)", id, id, level)
				}
			}
			c := sqltest.Open(t, q, settle.Registration{})
			claims := &claimRecorder{DB: db.db.DB}
			db.db.DB = claims
			insert(1, `a'; --`, `b\`, "c?", "d:id", "ü")
			insert(nil, "none")
			require.Equal(t, []string{`a'; --`, `b\`}, sqltest.Drain(t, c, 2))
			claims.fromStart.Store(nil)

			insert(9, "top 1", "top 2")
			insert(-4, "low")
			require.Equal(t, []string{"top 1", "top 2", "c?"}, sqltest.Drain(t, c, 3))
			insert(9, "top 3")
			insert(5, "between")
			assert.Equal(t, "top 3, between, d:id, ü, low, none", strings.Join(sqltest.Drain(t, c, 6), ", "))
			assert.Nil(t, claims.fromStart.Load(), "a claim has started from the beginning")
		})
	})
}

// The search for a higher priority must not wait for its rows.
func TestClaim_SkipsALockedRowOfAHigherPriority(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		sqltest.OnFakeClock(t, sqltest.MySQL, sqltest.NewDatabaseOn(t, sqltest.MySQL, s), func(t *testing.T, connect func() *sqltest.ClockLine) {
			db := openDSN(t, connect().DSN, Options{})
			q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
			sqltest.Publish(t, q, "a", "b", "c")
			c := sqltest.Open(t, q, settle.Registration{})
			require.Equal(t, []string{"a"}, sqltest.Drain(t, c, 1))
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("urgent"), Priority: 5}))
			tx, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
			require.NoError(t, err)
			defer tx.Rollback()
			require.NoError(t, tx.QueryRow("SELECT id FROM jobs WHERE id = 4 FOR UPDATE").Scan(new(int)))

			assert.Equal(t, []string{"b"}, sqltest.Drain(t, c, 1))
			require.NoError(t, tx.Rollback())
			assert.Equal(t, []string{"urgent", "c"}, sqltest.Drain(t, c, 2))
		})
	})
}
