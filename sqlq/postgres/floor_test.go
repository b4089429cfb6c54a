package postgres

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// Claims resume at the floor, the position where earlier claims ended. This file tests rows that
// sort before the floor.

func TestFloor_RowBelowIsFoundAfterBlockedClaim(t *testing.T) {
	onFakeClock(t, func(t *testing.T, db *DB) {
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 20 * time.Second}))
		sqltest.Publish(t, q, "a")
		locker, err := db.Pool().Begin(context.Background())
		require.NoError(t, err)
		c := sqltest.Open(t, q, settle.Registration{Workers: 1})
		_, err = locker.Exec(context.Background(), "LOCK TABLE jobs IN ACCESS EXCLUSIVE MODE")
		require.NoError(t, err)
		unlocked := make(chan error, 1)
		time.AfterFunc(2*time.Second, func() { unlocked <- locker.Rollback(context.Background()) })
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
		require.NoError(t, <-unlocked)
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, retry_after) VALUES ('main', 'late', now() - interval '1 minute')")
		within, cancel := context.WithTimeout(context.Background(), 15*time.Second) // without the bound on the scan cost, this took 40 s
		defer cancel()
		buf := make([]*settle.Delivery, 1)
		n, err := c.Receive(within, buf)
		require.NoError(t, err)
		require.Equal(t, 1, n)
		assert.Equal(t, "late", string(buf[0].Body))
	})
}

// The next row of a key is claimed as soon as its predecessor is settled, however far claims of
// other keys have advanced.
//
// The test runs one claim at a time. Concurrent FIFO claims wait for each other's lock, and such a
// claim may not return until the fake clock advances, which a busy runtime prevents.
func TestFloor_NextRowOfKeyIsClaimedPromptly(t *testing.T) {
	services.Extended(t)
	for name, form := range map[string]func(*sqlq.Table){
		"advisory lock": func(t *sqlq.Table) {
			t.Form = sqlq.AdvisoryLock{Key: "key-{msg_key}"}
			t.LockedUntil = ""
		},
		"FIFO": func(t *sqlq.Table) {
			t.Form = sqlq.Lease{For: 20 * time.Second}
			t.FIFO = true
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T, db *DB) {
				table := sqlq.Standard("jobs", "main")
				form(&table)
				q := newQueue(t, db, table)
				const first, others = 40, 200 // other rows remain, so no empty claim causes a full scan
				sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, msg_key) SELECT 'main', 'first', 'first' FROM generate_series(1, $1)", first)
				sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, msg_key) SELECT 'main', 'other', 'other' || i FROM generate_series(1, $1) AS i", others)
				c := sqltest.Open(t, q, settle.Registration{Workers: 4})
				for i := range first {
					next := sqltest.Receive(t, c, 1)[0]
					require.Equal(t, "first", string(next.Body), "after %d rows of the key", i)
					require.Equal(t, []string{"other", "other"}, sqltest.Drain(t, c, 2))
					require.NoError(t, sqltest.Settle(c, next, ack))
				}
			})
		})
	}
}

// A claim can get the advisory lock of a row that another consumer has just settled.
func TestFloor_KeyOfAnUnusedLockIsClaimedNext(t *testing.T) {
	onFakeClock(t, func(t *testing.T, db *DB) {
		table := sqlq.Standard("jobs", "main")
		table.Form = sqlq.AdvisoryLock{Key: "key-{msg_key}"}
		table.LockedUntil = ""
		q := newQueue(t, db, table)
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, msg_key) VALUES ('main', 'settled', 'a'), ('main', 'next', 'a'), ('main', 'b', 'b'), ('main', 'c', 'c')")
		c := sqltest.Open(t, q, settle.Registration{Workers: 4})
		other, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		defer other.Rollback(context.Background())
		_, err = other.Exec(t.Context(), "DELETE FROM jobs WHERE payload = 'settled'")
		require.NoError(t, err)

		buf := make([]*settle.Delivery, 2)
		n, err := c.Receive(t.Context(), buf)
		require.NoError(t, err)
		require.Equal(t, 1, n)
		require.Equal(t, "b", string(buf[0].Body))
		require.NoError(t, other.Commit(t.Context()))
		assert.Equal(t, "next", string(sqltest.Receive(t, c, 1)[0].Body))
	})
}

func TestFloor_HandlesMinusInfinity(t *testing.T) {
	onFakeClock(t, func(t *testing.T, db *DB) {
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 20 * time.Second}))
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, retry_after) SELECT 'main', '', '-infinity' FROM generate_series(1, 100)")
		c := sqltest.Open(t, q, settle.Registration{Workers: 1, Batch: 1})
		started := time.Now()
		for range 100 {
			require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
		}
		assert.Less(t, time.Since(started), 25*time.Second, "each claim resumes at the floor without waiting for a full scan")
	})
}

func TestFloor_NewHigherPriorityIsClaimedNext(t *testing.T) {
	table := sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 20 * time.Second})
	table.Priority = "priority"
	db := fresh(t, Options{})
	q := newQueue(t, db, table)
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, priority) SELECT 'main', 'low', 1 FROM generate_series(1, 100)")
	c := sqltest.Open(t, q, settle.Registration{Workers: 1, Batch: 1})
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, priority) VALUES ('main', 'high', 7)")
	assert.Equal(t, "high", string(sqltest.Receive(t, c, 1)[0].Body))
}

func TestFloor_HandlesDistinctPriorityPerRow(t *testing.T) {
	services.Extended(t)
	onFakeClock(t, func(t *testing.T, db *DB) {
		table := sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 20 * time.Second})
		table.Priority = "priority"
		q := newQueue(t, db, table)
		const rows = 2000
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, priority) SELECT 'main', '', i FROM generate_series(1, $1) AS i", rows)
		c := sqltest.Open(t, q, settle.Registration{Workers: 8, Batch: 1})
		for taken := 0; taken < rows; {
			started := time.Now()
			all := sqltest.Receive(t, c, 8)
			assert.Less(t, time.Since(started), 10*time.Second)
			for _, err := range sqltest.SettleAll(c, ack, all...) {
				require.NoError(t, err)
			}
			taken += len(all)
		}
	})
}
