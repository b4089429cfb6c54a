package schedule

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file checks the plans that PostgreSQL makes for a table that was analyzed while small. A statement keeps
// its plan while the table grows, so any scan of the whole table or the wrong index makes the cost quadratic.

// The session's scans of the table itself, and of its indexes other than the primary key.
const (
	tableScans      = "SELECT pg_stat_get_xact_numscans('stored_schedules'::regclass)"
	otherIndexScans = "SELECT sum(pg_stat_get_xact_numscans(indexrelid))::bigint FROM pg_index WHERE indrelid = 'stored_schedules'::regclass AND NOT indisprimary"
)

// eachSmallTable runs a test on a pool that settle has not tuned, and that has not used the table yet.
func eachSmallTable(t *testing.T, test func(t *testing.T, p *storeProcess)) {
	for name, sizes := range map[string][]int{"new": nil, "small": {3}, "emptied": {3, 0}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dsn := sqltest.NewDatabase(t, sqltest.Postgres)
			owner := newStoreProcess(t, sqltest.Postgres, &sqltest.ClockLine{DSN: dsn}).migrate()
			for _, rows := range sizes {
				require.NoError(t, owner.Sync(t.Context(), "", hourlyList("x", numberedNames("old/", 0, rows)...)))
			}
			sqltest.Exec(t, owner.db.Database(), "ALTER TABLE stored_schedules SET (autovacuum_enabled = false)")
			sqltest.Exec(t, owner.db.Database(), "ANALYZE stored_schedules")
			pool, err := pgxpool.New(t.Context(), dsn)
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			test(t, newStoreProcess(t, sqltest.Postgres, &sqltest.ClockLine{Pool: pool}))
		})
	}
}

func TestStoreIn_FindsNamesByThePrimaryKeyOfASmallTable(t *testing.T) {
	eachSmallTable(t, func(t *testing.T, p *storeProcess) {
		ctx := t.Context()
		tx, in := p.begin()
		_, err := tx.Exec("SET LOCAL jit = off")
		require.NoError(t, err)
		for _, name := range numberedNames("a/", 0, 10) { // a plan is kept after five executions
			require.NoError(t, in.Put(ctx, hourlyList("x", name)[0]))
			require.NoError(t, in.write(ctx, "working", func(ctx context.Context, table *storeTable, tx driver.Execer) error {
				rows, _, err := table.claim(ctx, tx, storeClaim{due: time.Now().Add(24 * time.Hour), names: []string{name}}, storeBatchRows)
				require.Len(t, rows, 1)
				return cmp.Or(err, table.saveStates(ctx, tx, rows))
			}))
			require.NoError(t, in.Pause(ctx, name))
			_, err := in.Get(ctx, name)
			require.NoError(t, err)
			_, _, err = in.List(ctx, name, "", 1)
			require.NoError(t, err)
			require.NoError(t, in.Sync(ctx, name+"/", hourlyList("x", name+"/1", name+"/2")))
			require.NoError(t, in.Sync(ctx, name+"/", hourlyList("y", name+"/2", name+"/3")))
			require.NoError(t, in.Delete(ctx, name))
			require.ErrorIs(t, in.Delete(ctx, name), ErrNoEntry)
		}
		for query, want := range map[string]string{tableScans: "0", otherIndexScans: "0", "SHOW enable_seqscan": "on", "SHOW enable_sort": "on", "SHOW jit": "off"} {
			var got string
			require.NoError(t, tx.QueryRow(query).Scan(&got))
			assert.Equal(t, want, got, query)
		}
	})
}

// scanCountingQueue reports how often the publishing session has scanned the store's table.
type scanCountingQueue struct {
	*engine.Queue
	report func(scans int64)
}

func (q scanCountingQueue) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	var scans int64
	if _, err := driver.QueryOne(ctx, tx, tableScans, nil, &scans); err != nil {
		return err
	}
	q.report(scans)
	return q.Queue.PublishIn(ctx, tx, msgs...)
}

func TestStoreServe_ScansNoSmallTable(t *testing.T) {
	eachSmallTable(t, func(t *testing.T, p *storeProcess) {
		p.put("a", Every(1000*time.Hour), MissedLast)
		require.NoError(t, p.RunNow(t.Context(), "a"))
		serveStore(t, &Store{DB: p.db, To: scanCountingQueue{p.queue, func(scans int64) { assert.Zero(t, scans) }}})
		sqltest.Eventually(t, p.db.Database(), true, "SELECT count(*) > 0 FROM jobs")
	})
}
