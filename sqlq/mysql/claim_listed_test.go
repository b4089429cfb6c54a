package mysql

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A row that was held back in the process is claimed by its id. A second consumer then passes it in
// the claim index and keeps its own transaction open, which must not block the row's ack.
func TestRowLock_AckOfRowClaimedByIDWaitsForNoOtherHandler(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	retry := func(t *testing.T, _ *DB, c settle.Consumer, d *settle.Delivery) {
		require.NoError(t, sqltest.Settle(c, d, sqltest.RetryAfter(time.Millisecond)))
	}
	rejectAck := func(t *testing.T, db *DB, c settle.Consumer, d *settle.Delivery) {
		sqltest.Exec(t, &db.db, "UPDATE guard SET rejects = 1")
		require.True(t, settle.IsRefused(sqltest.Settle(c, d, ack)))
		sqltest.Exec(t, &db.db, "UPDATE guard SET rejects = 0")
	}
	for _, c := range []struct {
		name, retryAfter, priority string
		holdBack                   func(*testing.T, *DB, settle.Consumer, *settle.Delivery)
	}{
		{"retry", "", "", retry},
		{"retry with priority", "", "priority", retry},
		{"rejected ack", "retry_after", "", rejectAck},
		{"rejected ack with priority", "retry_after", "priority", rejectAck},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				table := sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{})
				table.RetryAfter = c.retryAfter
				table.Priority = c.priority
				db := openFresh(t, s, Options{})
				q := newQueue(t, db, table)
				sqltest.Exec(t, &db.db, "CREATE TABLE guard AS SELECT 0 AS rejects")
				for _, change := range []string{"DELETE", "UPDATE"} { // the row cannot be deferred in the table either
					sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE TRIGGER on_%s BEFORE %[1]s ON jobs FOR EACH ROW IF (SELECT rejects FROM guard) THEN SIGNAL SQLSTATE '45000'; END IF", change))
				}
				sqltest.Publish(t, q.Queue, "a")
				first := sqltest.Open(t, q, settle.Registration{})
				c.holdBack(t, db, first, sqltest.Receive(t, first, 1)[0])
				a := sqltest.Receive(t, first, 1)

				sqltest.Publish(t, q.Queue, "b")
				second := sqltest.Open(t, q, settle.Registration{})
				b := sqltest.Receive(t, second, 1)
				require.Equal(t, []string{"b"}, sqltest.Bodies(b))
				assert.NoError(t, sqltest.SettleOnce(first, ack, a...)[0])
				assert.NoError(t, sqltest.Settle(second, b[0], ack))
				assert.Zero(t, sqltest.One[int](t, &db.db, sqltest.Queued))
			})
		})
	}
}
