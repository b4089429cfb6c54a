package settleui_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Changing an entry's interval leaves its old row in the table. That row must not be reported as
// overdue.
func TestOverview_IgnoresTheFormerTimesOfASchedule(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDatabase(t)
		for _, every := range []time.Duration{20 * time.Second, 30 * time.Second} {
			scheduler := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{{
				Name: "digest", When: schedule.Every(every), To: d.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
			}}}
			require.NoError(t, scheduler.CreateTable(t.Context()))
			running, cancel := context.WithTimeout(t.Context(), 95*time.Second)
			require.NoError(t, scheduler.Run(running))
			cancel()
		}
		v := d.standalone(settleui.Options{Control: newControl(d), Schedulers: []*schedule.Scheduler{{DB: d.DB}}})
		assert.NotContains(t, v.open("").text(), "overdue")
	})
}
