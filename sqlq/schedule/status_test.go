package schedule

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestStatus_ReadsTheTableAlone(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		s := &Scheduler{DB: db}
		_, err := s.Status(t.Context())
		require.ErrorAs(t, err, new(*settle.ConfigError))
		require.NoError(t, s.CreateTable(t.Context()))

		ran := time.Date(2020, 3, 2, 5, 30, 0, 0, time.UTC)
		began := time.Now().UTC().Truncate(time.Second).Add(time.Millisecond)
		for id, at := range map[string]time.Time{"invoices: 30 6 * * mon-fri europe/berlin": ran, "new: every 24h0m0s": began, "odd: full moon": ran} {
			sqltest.Exec(t, db.Database(), fmt.Sprintf("INSERT INTO schedules (entry, last_at) VALUES ('%s', '%s')", id, formatTime(at)))
		}
		all, err := s.Status(t.Context())
		require.NoError(t, err)
		for i := range all {
			all[i].Next = all[i].Next.UTC()
		}
		assert.Equal(t, []Status{
			{Name: "invoices", When: "30 6 * * mon-fri europe/berlin", Last: ran, Next: ran.Add(24 * time.Hour), Overdue: true},
			{Name: "new", When: "every 24h0m0s", Next: Every(24 * time.Hour).Next(began)},
			{Name: "odd", When: "full moon", Last: ran},
		}, all)

		to := engine.NewQueue(db.Database(), sqlq.Standard("jobs", "main"))
		message := func(time.Time) settle.Message { return settle.Message{} }
		s.Entries = []Entry{
			{Name: "Unstarted", When: Every(time.Hour), To: to, Message: message},
			{Name: "Invoices", When: Cron("30 6 * * mon-fri", "Europe/Berlin"), To: to, Message: message},
		}
		all, err = s.Status(t.Context())
		require.NoError(t, err)
		require.Len(t, all, 2)
		assert.Zero(t, all[0].Last)
		assert.True(t, all[0].Next.After(began.Add(-time.Minute)))
		assert.Equal(t, []any{"Invoices", ran}, []any{all[1].Name, all[1].Last})
	})
}
