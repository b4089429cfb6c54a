package settleui_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
)

func TestCancel_FollowsTheJobsOfALargeConfirmation(t *testing.T) {
	services.Extended(t)
	eachActionDB(t, func(t *testing.T, d *actionDB) {
		ids := d.enqueue(600, settle.Message{Delay: time.Hour})
		unconfirmed := d.enqueue(2, settle.Message{})
		ids = append(ids, d.enqueue(504, settle.Message{Delay: time.Hour})...)
		asked := d.replica(nil).post(d.list(sqlq.JobScheduled), "ask", "cancel", "all", "on")
		require.Contains(t, asked.text(), "Cancel 1,104 scheduled jobs")

		require.NoError(t, d.orders.Reschedule(t.Context(), ids[0], 0))
		require.NoError(t, d.orders.Reschedule(t.Context(), ids[1103], 0))
		require.NoError(t, d.orders.Reschedule(t.Context(), unconfirmed[0], time.Hour))
		assert.Contains(t, asked.confirm(), "1,104 jobs cancelled")
		assert.ElementsMatch(t, unconfirmed, d.in(sqlq.JobUnfinished))
	})
}
