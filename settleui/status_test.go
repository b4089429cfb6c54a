package settleui_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestStatus_InvalidPositionIsABadRequest(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		d, batches := newBatchDatabase(t)
		b, err := batches[0].Create(t.Context())
		require.NoError(t, err)
		d.publish(1, settle.Message{})
		d.publish(1, settle.Message{To: "emails.dead"})
		v := d.standalone(settleui.Options{Control: newControl(d), Batches: batches, ScheduleStores: []*schedule.Store{d.newStore("a")}})
		for _, address := range []string{
			"?", "?view=search&text=a", "?view=limits", limitsOfEmails, storedView, "?view=batches", "?view=batches&id=" + b.ID(),
			d.at(), d.at("state", "ready"), d.at("state", "completed"), d.at("state", "dead"), inTable("state", "ready"),
		} {
			page := v.open(address + "&after=no%00where")
			assert.Equal(t, http.StatusBadRequest, page.code, address)
			assert.Regexp(t, `position|previous page`, page.text(), address)
		}
	})
}

func TestStatus_InvalidZoneIsNoGatewayError(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		store := d.newStore("report")
		require.NoError(t, store.Pause(t.Context(), "report"))
		sqltest.Exec(t, d.Database(), "UPDATE stored_schedules SET times = '0 7 * * *', zone = 'Mars/Olympus'")
		scheduler := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{{
			Name: "digest", When: schedule.Cron("0 7 * * *", "Mars/Olympus"), To: d.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
		}}}
		v := d.standalone(settleui.Options{ScheduleStores: []*schedule.Store{store}, Schedulers: []*schedule.Scheduler{scheduler}})
		for code, page := range map[int]view{
			http.StatusConflict:            v.post(storedView, "do", "resume", "entry", "report"),
			http.StatusInternalServerError: v.post(schedulesView, "do", "run", "scheduler", "."+scheduler.Name(), "entry", "digest"),
		} {
			assert.Equal(t, code, page.code)
			assert.Contains(t, page.text(), "unknown time zone")
		}
		assert.Equal(t, http.StatusBadRequest, v.open(inTable("state", "ready", "since", "2027-01-05T10:00 Mars/Olympus")).code)
	})
}
