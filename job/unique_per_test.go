package job_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
)

func TestUniquePer_UsesThePeriodOfTheDueTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now() // midnight UTC
		hourly := job.UniquePer("k", time.Hour)
		plain := job.Define[int]("sync")
		preset := job.Define[int]("sync", job.Defaults(job.At(now.Add(-time.Hour)), hourly))
		custom := func(m *settle.Message) error {
			m.Delay = 2 * time.Hour
			return nil
		}
		for _, c := range []struct {
			due   job.Option
			start string
			hours time.Duration
		}{
			{job.Delay(0), "2000-01-01T00", 25},
			{job.Delay(time.Hour), "2000-01-01T01", 26},
			{job.At(now.Add(time.Hour - 1)), "2000-01-01T00", 25},
			{job.At(now.Add(time.Hour).In(time.FixedZone("", 1800))), "2000-01-01T01", 26},
			{job.At(now.Add(-48 * time.Hour)), "1999-12-30T00", 24},
			{custom, "2000-01-01T02", 27},
		} {
			check := func(m settle.Message, err error) {
				require.NoError(t, err)
				assert.Equal(t, settle.Unique{Key: "sync:k@" + c.start + ":00:00Z/1h0m0s", For: c.hours * time.Hour}, m.Unique)
				assert.Nil(t, m.Headers)
			}
			check(plain.Message(0, hourly, c.due))
			check(plain.Message(0, c.due, hourly))
			check(preset.Message(0, c.due))
		}

		late := plain.Periodic(nil, hourly, job.Delay(time.Hour))(now.Add(-3 * time.Hour))
		assert.Equal(t, "sync:k@1999-12-31T22:00:00Z/1h0m0s", late.Unique.Key)

		replaced, err := preset.Message(0, job.Unique("k"))
		require.NoError(t, err)
		assert.Equal(t, settle.Unique{Key: "sync:k"}, replaced.Unique)
	})
}

func TestUniquePer_OutlivesTheJob(t *testing.T) {
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			q := open(t, kind).queue
			nine := time.Date(2020, 1, 1, 9, 0, 0, 0, time.UTC)
			hourly := job.UniquePer("k", time.Hour)
			id := enqueue(t, q, resize, 1, hourly, job.At(nine))
			require.NoError(t, q.Cancel(t.Context(), id))
			_, err := resize.Enqueue(t.Context(), q, 2, job.ReportDuplicate(), hourly, job.At(nine.Add(59*time.Minute)))
			require.ErrorIs(t, err, settle.ErrDuplicate)
			assert.NotEmpty(t, enqueue(t, q, resize, 3, hourly, job.At(nine.Add(time.Hour))))
		})
	}
}

func TestOptions_RejectInvalidPeriodsAndLimits(t *testing.T) {
	for want, option := range map[string]job.Option{
		"UniquePer: 0s is not positive":   job.UniquePer("k", 0),
		"the unique key is empty":         job.UniquePer("", time.Hour),
		"AttemptLimit: 0 is not positive": job.AttemptLimit(0),
		"TimeLimit: -1s is not positive":  job.TimeLimit(-time.Second),
	} {
		_, err := resize.Message(0, option)
		require.ErrorContains(t, err, want)
		assert.True(t, settle.IsPermanent(err))
	}
	assert.ErrorContains(t, job.UniquePer("k", time.Hour)(new(settle.Message)), "pass the option to Enqueue")
}
