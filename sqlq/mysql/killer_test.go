package mysql

import (
	"context"
	"database/sql"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// After a restart, or behind a proxy, a lost connection's ID can belong to another session. That
// session must not be killed.
func TestKill_SparesTheSessionThatHasTheIDNow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		for _, db := range []*DB{h.open(t, Options{}), wrapDSN(t, h.dsn)} {
			other, err := db.SQL().BeginTx(t.Context(), nil)
			require.NoError(t, err)
			lost, err := db.tx.DB.(*pool).take(t.Context())
			require.NoError(t, err)
			db.killer.killAndWait(lost.sessionInfo)
			require.Error(t, lost.Ping(t.Context()), "KILL reaches its own session")

			require.NoError(t, other.QueryRowContext(t.Context(), "SELECT CONNECTION_ID()").Scan(&lost.id))
			lost.inHandler.Store(true)
			lost.Cancel(t.Context())
			lost.Kill()
			db.killer.running.Wait()
			db.killer.killAndWait(lost.sessionInfo)
			require.NoError(t, lost.Close())
			assert.NoError(t, other.Commit())
		}
	})
}

func TestKill_SparesApplicationTransactionsAfterARestart(t *testing.T) {
	services.TestAll(t)
	t.Parallel()
	for _, s := range []services.Service{services.MySQLFault, services.MariaDBFault} {
		t.Run(string(s), func(t *testing.T) {
			const workers = 4
			services.URL(t, s)
			faults.Exclusive(t, string(s))
			services.Restart(t, s) // so that the handlers have low connection ids
			h := newTestDB(t, s)
			db := h.open(t, Options{})
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{}))
			sqltest.Publish(t, q, make([]string, workers)...)
			running := make(chan struct{}, 100)
			proceed := make(chan struct{})
			release := sync.OnceFunc(func() { close(proceed) })
			defer release()
			stop := handleTx(t, q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome {
				running <- struct{}{}
				<-proceed
				return settle.Ack()
			}, settle.Options{Workers: workers})
			for range workers {
				<-running
			}
			services.Restart(t, s)

			app := wrapDSN(t, h.dsn).SQL()
			open := make([]*sql.Tx, 30)
			for i := range open {
				var err error
				open[i], err = app.BeginTx(t.Context(), nil)
				require.NoError(t, err)
			}
			release()
			sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
			require.NoError(t, stop())
			db.killer.running.Wait()
			for _, tx := range open {
				assert.NoError(t, tx.Commit())
			}
		})
	}
}
