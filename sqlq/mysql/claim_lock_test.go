package mysql

import (
	"context"
	"database/sql"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// MariaDB 11.6 and later have this setting by default.
func TestClaim_CompetesWithSnapshotIsolation(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const consumers, each = 4, 25
	dsn := sqltest.NewDatabaseOn(t, sqltest.MySQL, services.MariaDB)
	db := openDSN(t, with(dsn, snapshotIsolation, "ON"), Options{})
	claims := &claimRecorder{DB: db.db.DB}
	q := newQueue(t, db, sqltest.In(sqlq.Jobs("jobs", "main"), sqlq.Lease{For: time.Hour}))
	insertRows(t, db, consumers*each, "queue, payload", "'main', n.i")
	// These rows prolong each claim, so that other consumers commit during it.
	insertRows(t, db, 3000, "queue, payload, priority, locked_until", "'main', '', 1, UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
	db.db.DB = claims
	var all []settle.Consumer
	for range consumers {
		all = append(all, sqltest.Open(t, q, settle.Registration{}))
	}

	var delivered sync.Map
	var running sync.WaitGroup
	for _, c := range all {
		running.Go(func() {
			got := make([]*settle.Delivery, 1)
			for range each {
				ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
				_, err := c.Receive(ctx, got)
				cancel()
				if !assert.NoError(t, err) {
					return
				}
				_, again := delivered.LoadOrStore(string(got[0].Body), true)
				assert.False(t, again, "row %s was delivered twice", got[0].Body)
				assert.NoError(t, sqltest.Settle(c, got[0], sqltest.Ack))
			}
		})
	}
	running.Wait()
	assert.Zero(t, claims.conflicts.Load(), "after a failed claim, a consumer searches for a bad row")
}

// Each transaction here keeps its locks, as a slow claim of another process does.
func TestClaim_LocksOnlyTheRowsThatItTakes(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		const size = 100
		dsn := sqltest.NewDatabaseOn(t, sqltest.MySQL, s)
		direct := openDSN(t, dsn, Options{})
		table := sqlq.Jobs("jobs", "main")
		newQueue(t, direct, table)
		insertRows(t, direct, 5*size, "queue, payload, retry_after", "'main', '', '1999-01-01'")
		claims := new(claimRecorder)
		onFakeClock(t, dsn, func(t *testing.T, db *DB) {
			c := sqltest.Open(t, db.Queue(table), settle.Registration{Workers: size})
			claims.DB = db.db.DB
			db.db.DB = claims
			require.Len(t, sqltest.Receive(t, c, size), size)
			require.NoError(t, c.Close(t.Context()))
		})
		claim := claims.fromStart.Load()
		texts, err := inline(claim.SQL, claim.Args)
		require.NoError(t, err)

		for i := range 5 {
			tx, err := direct.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
			require.NoError(t, err)
			defer tx.Rollback()
			rows, err := tx.Query(texts[0])
			require.NoError(t, err)
			count := 0
			for rows.Next() {
				count++
			}
			require.NoError(t, rows.Err())
			assert.Equal(t, size, count, "claim %d", i)
		}
	})
}
