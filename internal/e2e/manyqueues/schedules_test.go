package manyqueues

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// schedulesPageCost returns the statements of the Schedules page in the app and in a standalone UI. Each queue
// has one schedule, which has run at start.
func schedulesPageCost(t *testing.T, kind string, queues int) (statements int) {
	onDistantServer(t, kind, time.Millisecond, func(t *testing.T, db *engine.Database, take func() int) {
		a := newTenantApp(t, db, 0, app.Config{})
		for i := range queues {
			require.NoError(t, a.Scheduler.Add(schedule.Entry{
				Name: fmt.Sprint("tick", i), When: schedule.Cron("0 7 1 6 *", "UTC"), RunOnStart: true,
				To: a.EnqueueOnly(fmt.Sprint("q", i)), Message: func(time.Time) settle.Message { return settle.Message{} },
			}))
		}
		open := func(ui http.Handler) string {
			page := httptest.NewRecorder()
			uitest.Local(ui).ServeHTTP(page, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost/?view=schedules", nil))
			return page.Body.String()
		}
		allReady := fmt.Sprintf(`Unfinished <span class="chip">%d</span>`, queues)
		_, stop := runUntilReady(t, a)
		require.Eventually(t, func() bool { return strings.Contains(open(a.UI()), allReady) }, time.Minute, time.Second)
		stop()

		take()
		assert.Contains(t, open(a.UI()), allReady)
		standalone := settleui.NewStandalone(settleui.Options{
			Tables: []sqlq.Browser{a.EnqueueOnly("q0")}, Schedulers: []*schedule.Scheduler{{DB: &appDB{db}}},
		})
		assert.Contains(t, open(standalone), allReady)
		statements = take()
	})
	t.Logf("%d schedules: %d statements", queues, statements)
	return statements
}

func TestSchedulesPage_DoesNotGrowWithSchedules(t *testing.T) {
	const more = 30
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			assert.Less(t, schedulesPageCost(t, kind, 2+more), schedulesPageCost(t, kind, 2)+more/2, "only the number of connections varies")
		})
	}
}
