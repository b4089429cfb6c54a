package postgres

import (
	"errors"
	"fmt"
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
	"github.com/settlemq/settle/sqlq/internal/consume"
)

const burst = 20_000

// insertDue inserts n due rows with distinct times into jobs.
func insertDue(t *testing.T, db *DB, n int) {
	t.Helper()
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, retry_after) SELECT 'main', 'x', clock_timestamp() FROM generate_series(1, $1)", n)
}

// analyzeSmall leaves jobs as a consumer that keeps up would: some rows were deleted, and the
// statistics show only left rows.
func analyzeSmall(t *testing.T, db *DB, left int) {
	t.Helper()
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs SET (autovacuum_enabled = off)")
	insertDue(t, db, 20)
	sqltest.Exec(t, &db.db, "DELETE FROM jobs")
	insertDue(t, db, left)
	sqltest.Exec(t, &db.db, "ANALYZE jobs")
}

func ackAll(t *testing.T, c settle.Consumer, ds ...*settle.Delivery) {
	t.Helper()
	require.NoError(t, errors.Join(sqltest.SettleAll(c, ack, ds...)...))
}

// The plan was made for a small table. The test claims too few rows to trigger ANALYZE, and its
// wrapped pool has the default planner settings.
func TestSettle_CachedPlanScalesAfterBurst(t *testing.T) {
	services.Extended(t)
	for _, together := range []int{1, 4} {
		t.Run(fmt.Sprint(together), func(t *testing.T) {
			t.Parallel()
			inForm(t, sqlq.Lease{For: time.Minute}, nil, func(t *testing.T, db *DB, q *Queue) {
				analyzeSmall(t, db, 60)
				theirs, pages := metered(t, db.Pool().Config().ConnString())
				c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{Workers: together})
				read := func() int64 {
					ds := sqltest.Receive(t, c, together)
					before := pages.Load()
					ackAll(t, c, ds...)
					return pages.Load() - before
				}
				for range 12 { // the server switches to a generic plan after a few runs
					read()
				}
				before := read()
				insertDue(t, db, burst)
				assertSimilarCost(t, read(), before, "after a burst")
			})
		})
	}
}

// Without current statistics, the planner may pick any index to find the ids. It must scan that
// index once per batch, not once per row.
func TestSettle_ScansIndexAtMostOnce(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const together = 50
	inFormOnFakeClock(t, sqlq.Lease{For: time.Minute}, nil, func(t *testing.T, db *DB, q *Queue) {
		analyzeSmall(t, db, 0)
		insertDue(t, db, burst)
		indexes := sqltest.One[int64](t, &db.db, "SELECT pg_indexes_size('jobs') / 8192")
		theirs, pages := meteredOnFakeClock(t, db)
		c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{Workers: together})
		ds := sqltest.Receive(t, c, together)
		before := pages.Load()
		ackAll(t, c, ds...)
		assert.Less(t, pages.Load()-before, indexes+4*together, "pages read")
	})
}

func TestClaim_CostRecoversAfterBurstOnEmptyTable(t *testing.T) {
	services.Extended(t)
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		analyzeSmall(t, db, 0)
		theirs, pages := metered(t, db.Pool().Config().ConnString())
		c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{})
		insertDue(t, db, 21)
		before := medianPages(t, c, pages)
		insertDue(t, db, burst)
		for range 64 {
			ackAll(t, c, sqltest.Receive(t, c, 1)...)
		}
		assertSimilarCost(t, medianPages(t, c, pages), before, "after a burst")
	})
}

func TestAnalyze_RunsWhenBacklogOutgrowsStatistics(t *testing.T) {
	services.Extended(t)
	for _, c := range []struct {
		name        string
		known, more int
		rights      string // of a user who does not own the table; empty: the owner consumes
		partitioned bool
		want        int // rows in the statistics, about
		warnings    int32
	}{
		{name: "grown", more: 5000, want: 5000},
		{name: "partitioned", more: 5000, partitioned: true, want: 5000},
		{name: "still small", more: 1000, want: 0},
		{name: "known to be large", known: 3000, more: 5000, want: 3000},
		{name: "no right", more: 5000, rights: "SELECT, INSERT, UPDATE, DELETE", want: 0, warnings: 1},
		{name: "the right", more: 5000, rights: "SELECT, INSERT, UPDATE, DELETE, MAINTAIN", want: 5000},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			version := sqltest.One[int](t, &db.db, "SELECT CAST(current_setting('server_version_num') AS integer)")
			if version < 170000 && strings.Contains(c.rights, "MAINTAIN") {
				t.Skip("the MAINTAIN privilege requires PostgreSQL 17")
			}
			table := sqlq.Standard("jobs", "main")
			table.Unique = ""
			newQueue(t, db, table)
			analyzeSmall(t, db, c.known)
			insertDue(t, db, c.more)
			consumer := db
			if c.rights != "" {
				consumer = openURL(t, h.role(t, db, ""), Options{})
				sqltest.Exec(t, &db.db, fmt.Sprintf("REVOKE ALL ON jobs FROM %s; GRANT %s ON jobs TO %[1]s", h.schema, c.rights))
			}
			if c.partitioned {
				table.Name = "parted"
				sqltest.Exec(t, &db.db, "ALTER TABLE jobs ALTER id DROP IDENTITY; CREATE TABLE parted (LIKE jobs INCLUDING ALL) PARTITION BY RANGE (id); ALTER TABLE parted ATTACH PARTITION jobs DEFAULT")
			}
			var warnings atomic.Int32
			open := sqltest.Open(t, consumer.Queue(table), settle.Registration{Workers: 64, Notify: func(n settle.Notice) {
				if n.Kind == settle.NoticeWeakened && errors.Is(n.Err, consume.ErrStaleStatistics) {
					assert.ErrorContains(t, n.Err, "GRANT MAINTAIN")
					warnings.Add(1)
				}
			}})
			for range 2 {
				ackAll(t, open, sqltest.Receive(t, open, 64)...)
			}
			believed := sqltest.One[float64](t, &db.db, "SELECT reltuples FROM pg_class WHERE oid = to_regclass('jobs')")
			assert.InDelta(t, c.want, believed, 128)
			assert.Equal(t, c.warnings, warnings.Load())
		})
	}
}
