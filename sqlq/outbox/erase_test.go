package outbox_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestDeleteJobs_ErasesTheRecord(t *testing.T) {
	eachTable(t, func(t *testing.T, db *database, box *outbox.Box, _ *events) {
		orders := sqltest.Create(t, db.Database(), sqlq.Jobs(nameOf(box)+"_jobs", "orders"))
		secret := settle.Message{To: "orders", Key: "secret", Body: []byte("secret"), Headers: settle.Headers{"name": "secret"}}
		sent := relayed(t, db, box, secret, text("kept"))
		require.NoError(t, orders.Publish(t.Context(), append(sent, sent...)...))

		for _, commits := range []bool{false, true} {
			awaitCounts(t, box, outbox.Counts{Waiting: 2})
			tx, err := db.begin(t.Context())
			require.NoError(t, err)
			r, err := orders.DeleteJobsIn(t.Context(), tx, sqlq.JobFilter{Text: "secret"})
			require.NoError(t, err)
			assert.Equal(t, 2, r.Done)
			if commits {
				require.NoError(t, tx.commit())
			} else {
				require.NoError(t, tx.rollback())
			}
		}
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
		for _, table := range []string{nameOf(box), nameOf(box) + "_relay"} {
			assert.NotContains(t, sqltest.Dump(t, db.Database(), table), "secret", table)
		}

		require.NoError(t, orders.Publish(t.Context(), sent...)) // copies that were on their way
		assert.Equal(t, []string{"kept"}, consumeMarking(t, orders, markers["Middleware"](db, box)).awaitAcks(t, 4))
	})
}

func TestDeleteJobs_NeedsTheRecordOfAWaitingJob(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		withoutBox := sqltest.Create(t, s.open(t).Database(), sqlq.Jobs("jobs", "orders"))
		require.NoError(t, withoutBox.Publish(t.Context(), relayed(t, db, box, text("m"), text("m"))...))
		c := sqltest.Open(t, withoutBox, settle.Registration{})
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], sqltest.Ack))

		r, err := withoutBox.DeleteJobs(t.Context(), sqlq.JobFilter{Text: "m"})
		assert.ErrorContains(t, err, "outbox.New")
		assert.Equal(t, [2]int{1, 1}, [2]int{r.Done, r.Failed})
	})
}
