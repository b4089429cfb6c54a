package mysql

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// lateReportDB makes one batch wait until its context ends, like a lock that the server has not reported yet.
type lateReportDB struct {
	engine.DB
	next atomic.Bool
}

func (d *lateReportDB) Batch(ctx context.Context, steps []engine.Step) error {
	if !d.next.CompareAndSwap(true, false) {
		return d.DB.Batch(ctx, steps)
	}
	<-ctx.Done()
	return engine.Unsure(ctx.Err())
}

// MySQL checks lock waits once a second, which can take longer than a short lease allows a try.
func TestSettle_ReportsALockThatOutlastsAShortLease(t *testing.T) {
	t.Parallel()
	onFakeClock(t, sqltest.NewDatabase(t, sqltest.MySQL), func(t *testing.T, db *DB) {
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.Lease{For: 4 * time.Second}))
		sqltest.Publish(t, q.Queue, "a", "b")
		c := sqltest.Open(t, q, settle.Registration{Workers: 2})
		ds := sqltest.Receive(t, c, 2)
		require.Len(t, ds, 2)
		tx, err := db.SQL().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		defer tx.Rollback()
		require.NoError(t, tx.QueryRowContext(t.Context(), "SELECT id FROM jobs WHERE id = ? FOR UPDATE", ds[1].ID).Scan(new(int)))

		late := &lateReportDB{DB: db.db.DB}
		late.next.Store(true)
		db.db.DB = late
		errs := sqltest.SettleOnce(c, ack, ds...)
		assert.NoError(t, errs[0])
		assert.ErrorContains(t, errs[1], "locked by another session")
	})
}

func TestTimeout_KillsTheStatementOnAFullPool(t *testing.T) {
	t.Parallel()
	db := openFresh(t, services.MySQL, Options{MaxConns: 1})
	const sleeping = "SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE DB = DATABASE() AND STATE = 'User sleep'"
	await := func(want int) {
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			var n int
			assert.NoError(c, db.SQL().QueryRowContext(t.Context(), sleeping).Scan(&n))
			assert.Equal(c, want, n)
		}, sqltest.Deadline, 10*time.Millisecond)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- db.db.DB.Batch(ctx, []engine.Step{{SQL: "DO SLEEP(600)"}}) }()
	await(1)
	cancel()
	require.Error(t, <-ended)
	await(0)
}
