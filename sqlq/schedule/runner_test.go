package schedule

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

func TestScheduler_WarnsOfSkippedRuns(t *testing.T) {
	t.Parallel()
	tick := job.Define[int]("tick")
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		require.NoError(t, box.CreateTable(t.Context()))
		for name, c := range map[string]struct {
			to       Target
			option   job.Option
			warnings int
		}{
			"overlap":    {jobs, job.Unique("a"), 1},
			"for":        {jobs, job.UniqueFor("b", time.Hour), 1},
			"per":        {jobs, job.UniquePer("c", time.Hour), 0},
			"debounce":   {jobs, job.Debounce("d", time.Hour), 0},
			"outbox for": {box, job.UniqueFor("e", time.Hour), 1},
			"outbox per": {box, job.UniquePer("f", time.Hour), 0},
		} {
			message := tick.Periodic(nil, c.option, job.To("main"))
			s := &Scheduler{DB: db, Entries: []Entry{{Name: name, When: Every(time.Hour), To: c.to, Message: message, Missed: MissedAll}}}
			require.NoError(t, s.CreateTable(t.Context()))
			now := noon
			r := prepare(t, s, &now)
			var log strings.Builder
			r.Logger = slog.New(slog.NewTextHandler(&log, nil))
			for range 3 {
				pollOnce(t, r)
				require.NoError(t, r.health(nil), name)
				now = now.Add(3 * time.Hour)
			}
			assert.Equal(t, c.warnings, strings.Count(log.String(), "run skipped as a duplicate"), name)
			assert.Equal(t, c.warnings, strings.Count(log.String(), "total=2"), name)
		}
	})
}
