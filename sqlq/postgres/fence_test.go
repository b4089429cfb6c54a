package postgres

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// Another session changes the attempt or the lease token, or deletes the row. Every settlement and
// renewal must then fail without touching the row. A deleted row counts as cancelled.
func TestFence_RejectsStaleDelivery(t *testing.T) {
	for _, change := range []string{
		"UPDATE jobs SET attempt = attempt + 1",
		"UPDATE jobs SET locked_until = locked_until + interval '1 microsecond'",
		"UPDATE jobs SET locked_until = NULL",
		"DELETE FROM jobs",
	} {
		t.Run(change, func(t *testing.T) {
			t.Parallel()
			onFakeClock(t, func(t *testing.T, db *DB) {
				q := newQueue(t, db, leasedFor(time.Second))
				verdicts := []settle.Verdict{ack, drop, retry, sqltest.RetryAfter(time.Hour), toDead, release}
				sqltest.Publish(t, q, make([]string, len(verdicts)+3)...)
				wantErr := settle.ErrLeaseLost
				wantNotice := settle.NoticeLeaseLost
				if change == "DELETE FROM jobs" {
					wantErr = settle.ErrCancelled
					wantNotice = settle.NoticeCancelled
				}
				var lost atomic.Int64
				c := sqltest.Open(t, q, settle.Registration{Workers: 9, MaxAttempts: 5, DeadLetter: "main.dead", Notify: func(n settle.Notice) {
					if n.Kind == wantNotice {
						lost.Add(1)
					}
				}})
				ds := sqltest.Receive(t, c, 9)
				require.Len(t, ds, 9)
				sqltest.Exec(t, &db.db, change)
				const rows = "SELECT coalesce(string_agg(concat_ws(' ', id, queue, attempt, locked_until, retry_after), ',' ORDER BY id), '') FROM jobs"
				before := sqltest.One[string](t, &db.db, rows)
				for i, v := range verdicts {
					require.ErrorIs(t, sqltest.Settle(c, ds[i], v), wantErr, "%v", v)
				}
				for _, err := range sqltest.SettleAll(c, ack, ds[6:8]...) {
					require.ErrorIs(t, err, wantErr)
				}
				require.Eventually(t, func() bool { return lost.Load() > 0 }, deadline, time.Millisecond, "the remaining in-flight row gets a notice")
				assert.Equal(t, before, sqltest.One[string](t, &db.db, rows), "nothing was touched")
			})
		})
	}
}
