package settleui_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Every scheduler of a table finds its overdue entries, as an app's does alongside a custom one.
func TestSchedules_ListAnOverdueEntryOncePerTable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		stopped := func(d *database) *schedule.Scheduler {
			s := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{{
				Name: "Digest", When: schedule.Every(time.Minute), To: d.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
			}}}
			require.NoError(t, s.CreateTable(t.Context()))
			running, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			require.NoError(t, s.Run(running))
			return s
		}
		d := newDatabase(t)
		owner := stopped(d)
		reader := &schedule.Scheduler{DB: d.DB}
		elsewhere := &schedule.Scheduler{DB: stopped(newDatabase(t)).DB}
		time.Sleep(10 * time.Minute)
		page := func(all ...*schedule.Scheduler) string {
			return d.standalone(settleui.Options{Schedulers: all}).open("?view=schedules").text()
		}
		const row = "igest every 1m"
		for _, text := range []string{page(owner, reader), page(reader, owner)} {
			assert.Equal(t, 1, strings.Count(text, row), text)
			assert.Contains(t, text, "Run now", "the row is that of the scheduler that defines the entry")
		}
		assert.Equal(t, 2, strings.Count(page(owner, elsewhere), row), "another database has its own entries")
	})
}
