package sqlite

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A claim that skips a bad row lets other writers run before the handler's transaction begins. A
// renewal in that gap would change the lease while the transaction checks it.
func TestHandleTx_NoRenewalBeforeTheTransaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lease = time.Minute
		db, q := ledger(t, Options{}, lease)
		other := db.Queue(sqlq.Standard("jobs", "other"))
		sqltest.Publish(t, q, "bad")
		sqltest.Publish(t, q, "good")
		sqltest.Publish(t, other, "slow")
		sqltest.Exec(t, &db.db, `CREATE TRIGGER reject BEFORE UPDATE OF attempt ON jobs WHEN old.id = 1
			BEGIN SELECT RAISE(ABORT, 'rejected'); END`)
		writer := txConsumer(t, other, settle.Registration{Timeout: time.Second})
		skipped := make(chan struct{})
		resume := make(chan struct{})
		c := txConsumer(t, q, settle.Registration{Timeout: time.Second, Notify: func(n settle.Notice) {
			if n.Kind == settle.NoticeRefused {
				close(skipped)
				<-resume
			}
		}})
		got := make([]*settle.Delivery, 1)
		received := make(chan error)
		go func() {
			_, err := c.Receive(t.Context(), got)
			received <- err
		}()

		<-skipped
		const expiry = "SELECT CAST(locked_until AS TEXT) FROM jobs WHERE id = 2"
		claimed := sqltest.One[string](t, &db.db, expiry)
		slow := sqltest.Receive(t, writer, 1)[0]
		time.Sleep(lease * 45 / 100) // a renewal is due
		close(resume)
		synctest.Wait()
		require.NoError(t, sqltest.Settle(writer, slow, ack))

		require.NoError(t, <-received)
		assert.Equal(t, claimed, sqltest.One[string](t, &db.db, expiry))
		require.NoError(t, sqltest.Settle(c, got[0], ack))
	})
}
