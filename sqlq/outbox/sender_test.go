package outbox_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestCancel_NeedsNoRecordAfterItsPurge(t *testing.T) {
	test := func(t *testing.T, db *database, box *outbox.Box, orders *engine.Queue) {
		sent := relayed(t, db, box, text("m"), text("m"), text("m"), text("m"))
		for _, m := range sent {
			endAtConsumer(t, box, m, settle.DeadLetter(errBroken))
		}
		require.Eventually(t, func() bool {
			_, err := box.Purge(t.Context(), 0)
			return assert.NoError(t, err) && dump(t, db, box) == ""
		}, sqltest.Deadline, sqltest.Deadline/1000)
		require.NoError(t, orders.Publish(t.Context(), sent...)) // as a redrive does

		assert.NoError(t, orders.Cancel(t.Context(), "1"))
		tx, err := db.begin(t.Context())
		require.NoError(t, err)
		assert.NoError(t, orders.CancelIn(t.Context(), tx, "2"))
		require.NoError(t, tx.commit())
		r, err := orders.ChangeJobs(t.Context(), []string{"3"}, sqlq.JobChange{Action: sqlq.JobCancel})
		assert.NoError(t, err)
		assert.Equal(t, 1, r.Done, r.Errors)
		r, err = orders.DeleteJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobWaiting})
		assert.NoError(t, err)
		assert.Equal(t, 1, r.Done, r.Errors)
	}
	t.Run("text ids", func(t *testing.T) { eachLayout(t, test) })
	t.Run("integer ids", func(t *testing.T) {
		db := newStore(t, inSQLite).open(t)
		db.exec(t, "CREATE TABLE counted (id INTEGER PRIMARY KEY, name text, payload text)")
		box := newBox(t, db, outbox.Table{Name: "counted", ID: "id", To: "name", Payload: "payload"}, new(events))
		test(t, db, box, sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "orders")))
	})
}

// That the known outbox lacks a record says nothing about the outbox that resends the job.
func TestCancel_FailsIfOnlyAnotherOutboxIsKnown(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, _, _ := standard(t, s)
		orders := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "orders"))
		sameDatabase := s.open(t)
		otherDatabase, sameName, _ := standard(t, newStore(t, s.kind))
		for _, sent := range [][]settle.Message{
			relayed(t, sameDatabase, newBox(t, sameDatabase, outbox.Standard("events"), new(events)), text("m")),
			relayed(t, otherDatabase, sameName, text("m")),
		} {
			receipts, err := orders.Enqueue(t.Context(), sent...)
			require.NoError(t, err)
			assert.ErrorContains(t, orders.Cancel(t.Context(), receipts[0].ID), "outbox.New")
		}
	})
}
