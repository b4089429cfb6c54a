package schedule

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/job"
)

func TestScheduler_SuggestsUniquePerOnlyForIntervalsThatDivideADay(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	const day = 24 * time.Hour
	for name, c := range map[string]struct {
		when      When
		suggested bool
	}{
		"daily cron": {Cron("30 0 * * *", "Europe/London"), false},
		"weekly":     {Every(7 * day), false}, // its instants are Thursdays, and periods begin on Mondays
		"hourly":     {Every(time.Hour), true},
	} {
		message := job.Define[int]("tick").Periodic(nil, job.UniqueFor(name, day))
		r := prepare(t, &Scheduler{DB: d.db, Entries: []Entry{{Name: name, When: c.when, To: d.jobs, Message: message}}}, &d.now)
		var log strings.Builder
		r.Logger = slog.New(slog.NewTextHandler(&log, nil))
		for range 3 {
			d.pollAll(7*day, r)
		}
		require.Contains(t, log.String(), "run skipped as a duplicate", name)
		assert.Equal(t, c.suggested, strings.Contains(log.String(), "UniquePer"), name)
	}
}
