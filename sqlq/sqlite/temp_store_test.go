package sqlite

import (
	"database/sql"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/notemp"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/outbox"
)

const largeJobCount = 210

// smallCache makes a sort spill to a file after 1 MB, the least that SQLite allows.
const smallCache = "cache_size(10)"

func largeJobs() []settle.Message {
	return slices.Repeat([]settle.Message{{Body: []byte(strings.Repeat("x", 10_000))}}, largeJobCount)
}

// wrapFile wraps a pool on a fresh file.
func wrapFile(t *testing.T, pragmas ...string) *DB {
	pool, err := sql.Open("sqlite", dsn(filepath.Join(t.TempDir(), "q.db"), sqltest.Deadline, "NORMAL", pragmas...))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, pool.Close()) })
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	return db
}

// insertNumbered inserts n rows, whose values can use their number i.
func insertNumbered(t *testing.T, db *DB, n int, into, values string) {
	const numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < %d) "
	_, err := db.SQL().ExecContext(t.Context(), fmt.Sprintf(numbers+"INSERT INTO %s SELECT %s FROM n", n, into, values))
	require.NoError(t, err)
}

func TestNoTempDir_LargeJobsRunAndArePurged(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		ctx := t.Context()
		for _, db := range []*DB{openFile(t, Options{}), wrapFile(t, tempInMemory)} {
			q := db.Queue(sqlq.Jobs("jobs", "main"))
			require.NoError(t, db.Migrate(ctx, q.Migrations()))
			require.NoError(t, q.Publish(ctx, largeJobs()...))
			ids, err := q.SelectJobs(ctx, sqlq.JobFilter{State: sqlq.JobReady, Text: "xx"})
			require.NoError(t, err)
			changed, err := q.ChangeJobs(ctx, ids, sqlq.JobChange{Action: sqlq.JobSetPriority, Priority: 1000})
			require.NoError(t, err)
			require.Equal(t, largeJobCount, changed.Done)

			c := sqltest.Open(t, q, settle.Registration{Workers: largeJobCount, MaxAttempts: 5, DeadLetter: "dead"})
			for _, err := range sqltest.SettleAll(c, deadLetterVerdict, sqltest.Receive(t, c, largeJobCount)...) {
				require.NoError(t, err)
			}
			_, err = deadletter.Redrive(ctx, q.DeadLetters("dead"), deadletter.Filter{}, deadletter.Options{})
			require.NoError(t, err)
			for _, err := range sqltest.SettleAll(c, ack, sqltest.Receive(t, c, largeJobCount)...) {
				require.NoError(t, err)
			}
			purged, err := q.Purge(ctx, time.Nanosecond)
			require.NoError(t, err)
			assert.EqualValues(t, largeJobCount, purged)
		}
	})
}

func TestNoTempDir_WrapNamesTheFix(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		q := newQueue(t, wrapFile(t), sqlq.Jobs("jobs", "main"))
		for _, m := range largeJobs() {
			require.NoError(t, q.Publish(t.Context(), m))
		}
		c := sqltest.Open(t, q, settle.Registration{Workers: 8})
		_, err := c.Receive(t.Context(), make([]*settle.Delivery, 8))
		assert.Equal(t, codeNoTempDir, extendedCode(err))
		assert.ErrorContains(t, err, "SQLITE_TMPDIR")
		assert.ErrorContains(t, err, "_pragma=temp_store(MEMORY)")
	})
}

func TestTempStore_KeepsTheApplicationsSetting(t *testing.T) {
	t.Parallel()
	assert.Equal(t, "0", pragma(t, openFile(t, Options{}).SQL(), "temp_store"))
	db := wrapFile(t, "temp_store(FILE)")
	db.SQL().SetMaxOpenConns(1)
	sqltest.Publish(t, newQueue(t, db, sqlq.Jobs("jobs", "main")), "a")
	assert.Equal(t, "1", pragma(t, db.SQL(), "temp_store"))
}

// unindexedQueue returns a queue whose missing claim index is too large to sort in SQLite's cache.
func unindexedQueue(t *testing.T, db *DB) *Queue {
	q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
	sqltest.Exec(t, &db.db, "DROP INDEX jobs_claim")
	insertNumbered(t, db, 5000, "jobs (queue, payload)", "hex(randomblob(500)), ''")
	return q
}

// An index build that succeeded here would have sorted in memory.
func TestNoTempDir_IndexBuildsNameTheFix(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		db := openFile(t, Options{})
		q := unindexedQueue(t, db)
		for _, err := range []error{db.Migrate(t.Context(), q.Migrations()), q.CreateTable(t.Context())} {
			require.Equal(t, codeNoTempDir, extendedCode(err), "%v", err)
			assert.Equal(t, 1, strings.Count(err.Error(), "SQLITE_TMPDIR"), err)
			assert.NotContains(t, err.Error(), "temp_store")
			assert.False(t, db.db.Unavailable(err), "the app must not repeat the build")
		}
	})
}

func TestTempDirVariable_FixesIndexBuilds(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("needs /proc")
	}
	t.Parallel()
	const unusable = "TMPDIR=/proc/self/fd" // it seems writable, so SQLite tries no other directory
	for _, dir := range []string{"", t.TempDir()} {
		notemp.RunWith(t, []string{unusable, "SQLITE_TMPDIR=" + dir, "GOTMPDIR=" + t.TempDir()}, func() {
			db := openFile(t, Options{})
			err := db.Migrate(t.Context(), unindexedQueue(t, db).Migrations())
			if os.Getenv("SQLITE_TMPDIR") == "" {
				assert.ErrorContains(t, err, "SQLITE_TMPDIR")
			} else {
				assert.NoError(t, err)
			}
		})
	}
}

// The next tests use a pool that spills to files, where none can be created. A statement succeeds there
// only if its temporary data stays small, which is what bounds the memory of the pools of Open.

func TestNoTempDir_LargeBatchIsCountedWithoutSorting(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		const members = 60_000
		ctx := t.Context()
		db := wrapFile(t, smallCache)
		batches := batch.New(newQueue(t, db, sqlq.Jobs("jobs", "main")), batch.Options{})
		require.NoError(t, batches.CreateTable(ctx))
		b, err := batches.Create(ctx)
		require.NoError(t, err)
		insertNumbered(t, db, members, "jobs (queue, attempt, retry_after, payload, batch_id)", "'main.dead', 2, 1, '', "+literal(b.ID()))
		sqltest.Exec(t, &db.db, "UPDATE jobs_batches SET created_at = 1")
		status, err := b.Status(ctx)
		require.NoError(t, err)
		assert.Equal(t, members, status.Counts.Dead)
		stall, err := b.Stalled(ctx) // searches all members for a pending one
		require.NoError(t, err)
		require.NotNil(t, stall)
		assert.True(t, stall.LeftOpen)
	})
}

func TestNoTempDir_OutboxIsRedrivenInParts(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		const records = 5001
		db := wrapFile(t)
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		insertNumbered(t, db, records, "outbox_relay (id, state)", "i, 'set aside'")
		n, err := box.Redrive(t.Context())
		require.NoError(t, err)
		assert.EqualValues(t, records, n)
		counts, err := box.Count(t.Context())
		require.NoError(t, err)
		assert.Equal(t, outbox.Counts{Waiting: records}, counts)
	})
}
