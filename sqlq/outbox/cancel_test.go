package outbox_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

const countUnmarked = "SELECT count(*) FROM outbox WHERE processed_at IS NULL"

func TestCancel_EndsEveryCopyInItsQueue(t *testing.T) {
	eachMarker(t, func(t *testing.T, s store, mark marker) {
		db, box, _ := standard(t, s)
		orders := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "orders"))
		sent := relayed(t, db, box, text("Cancel"), text("CancelIn"), text("bulk"), text("bulk"), text("kept"))
		require.NoError(t, orders.Publish(t.Context(), sent[:4]...))

		require.NoError(t, orders.Cancel(t.Context(), "1"))
		for _, commits := range []bool{false, true} {
			assert.Equal(t, 4, sqltest.One[int](t, db.Database(), countUnmarked))
			tx, err := db.begin(t.Context())
			require.NoError(t, err)
			require.NoError(t, orders.CancelIn(t.Context(), tx, "2"))
			if commits {
				require.NoError(t, tx.commit())
			} else {
				require.NoError(t, tx.rollback())
			}
		}
		result, err := orders.ChangeJobs(t.Context(), []string{"3", "4"}, sqlq.JobChange{Action: sqlq.JobCancel})
		require.NoError(t, err)
		require.Equal(t, 2, result.Done, result.Errors)
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), countUnmarked))
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox_relay"), "the relay resends only the last")

		require.NoError(t, orders.Publish(t.Context(), sent...))
		assert.Equal(t, []string{string(sent[4].Body)}, consumeMarking(t, orders, mark(db, box)).awaitAcks(t, 5))
		audit := engine.NewQueue(db.Database(), sqlq.Jobs("jobs", "audit"))
		require.NoError(t, audit.Publish(t.Context(), sent...))
		assert.Len(t, consumeMarking(t, audit, mark(db, box)).awaitAcks(t, 5), 5, "another queue of a fan-out keeps its copies")
	})
}

func TestCancel_FailsIfItCannotMarkTheRecord(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, _, _ := standard(t, s)
		withoutBox := sqltest.Create(t, s.open(t).Database(), sqlq.Jobs("jobs", "orders"))
		for _, header := range []string{"", "event-id"} {
			box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Header: header, Logger: sqltest.Quiet})
			receipts, err := withoutBox.Enqueue(t.Context(), relayed(t, db, box, text("m"))...)
			require.NoError(t, err)
			id := receipts[0].ID

			err = withoutBox.Cancel(t.Context(), id)
			assert.ErrorContains(t, err, "outbox.New", header)
			assert.True(t, settle.IsPermanent(err))
			assert.NoError(t, engine.NewQueue(db.Database(), withoutBox.Table()).Cancel(t.Context(), id), "the job was left unchanged")
		}
		assert.Zero(t, sqltest.One[int](t, db.Database(), countUnmarked))
	})
}

// The handler's own mark is rolled back, so it does not end the resends.
func TestCancel_MarksTheRecordOfARunningJob(t *testing.T) {
	t.Parallel()
	onStores(t, []string{inPostgres, inMySQL, inMariaDB}, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		fifo := sqlq.Standard("fifo", "orders")
		fifo.FIFO = true
		for _, table := range []sqlq.Table{sqlq.Jobs("jobs", "orders"), fifo, sqltest.In(sqlq.Standard("locked", "orders"), sqlq.RowLock{})} {
			q := sqltest.Create(t, db.Database(), table)
			require.NoError(t, q.Publish(t.Context(), relayed(t, db, box, text("m"))...))
			started := make(chan struct{}, 1)
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(q, markers["MarkIn"](db, box)(func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
					started <- struct{}{}
					<-ctx.Done()
					return settle.Retry(ctx.Err())
				}), settle.Options{Workers: 1})
			})
			<-started
			require.NoError(t, q.Cancel(t.Context(), "1"), table.Name)
			require.NoError(t, stop())
			require.Zero(t, sqltest.One[int](t, db.Database(), countUnmarked), table.Name)
		}
	})
}
