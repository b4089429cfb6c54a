package schedule

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// nineHours has only the nine instants after past, so an entry that has passed them is never overdue.
type nineHours struct{}

func (nineHours) String() string { return "at first" }

func (nineHours) Next(after time.Time) time.Time {
	if next := hourly.Next(after); next.Before(past.Add(9 * time.Hour)) {
		return next
	}
	return time.Time{}
}

func TestProblems_CountsBlockedEntriesAndDeadLetters(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		d.now = past
		s := &Scheduler{DB: d.db, Entries: []Entry{{Name: "report", When: nineHours{}, To: d.jobs, Message: keyed}}}
		r := prepare(t, s, &d.now)
		problems := func() int {
			n, _, err := s.Problems(t.Context())
			require.NoError(t, err)
			stored, _, err := (&Scheduler{DB: d.db}).Problems(t.Context())
			require.NoError(t, err)
			assert.Equal(t, n, stored, "without the entry")
			return n
		}
		d.pollAll(0, r)
		d.pollAll(time.Hour, r)
		consumer, err := d.jobs.Open(t.Context(), sqltest.Registration(settle.Registration{MaxAttempts: 5, DeadLetter: "main.dead"}))
		require.NoError(t, err)
		defer consumer.Close(t.Context())
		got := make([]*settle.Delivery, 1)
		_, err = consumer.Receive(t.Context(), got)
		require.NoError(t, err)
		for range 8 {
			d.pollAll(time.Hour, r)
		}
		st := statusOf(t, s)
		assert.Equal(t, sqlq.JobRunning, st.LastJob.State)
		assert.Equal(t, 8, st.Skipped)
		assert.Zero(t, problems(), "an ordinary overlap")

		sqltest.Exec(t, d.db.Database(), "UPDATE jobs SET locked_until = NULL, cause = 'no address'")
		assert.True(t, statusOf(t, s).Blocked)
		assert.Equal(t, 1, problems(), "the job retries")
		require.NoError(t, s.Pause(t.Context(), "report"))
		assert.Zero(t, problems(), "paused")
		require.NoError(t, s.Resume(t.Context(), "report"))

		sqltest.Exec(t, d.db.Database(), "UPDATE jobs SET queue = 'main.dead', unique_key = NULL")
		st = statusOf(t, s)
		assert.Equal(t, sqlq.JobDead, st.LastJob.State)
		assert.False(t, st.Blocked)
		assert.Equal(t, 1, problems(), "a dead letter")

		require.NoError(t, s.RunNow(t.Context(), "report"))
		assert.Zero(t, problems(), "a later job")
	})
}

func TestStatus_FindsAJobInTheQueueOfItsMessage(t *testing.T) {
	db := openFile(t)
	synctest.Test(t, func(t *testing.T) {
		s := &Scheduler{DB: db}
		jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		require.NoError(t, s.CreateTable(t.Context()))
		require.NoError(t, s.Add(Entry{Name: "report", When: hourly, To: jobs, Message: func(time.Time) settle.Message {
			return settle.Message{To: "reports"}
		}}))
		require.NoError(t, s.RunNow(t.Context(), "report"))
		sqltest.Exec(t, db.Database(), "UPDATE jobs SET cause = 'no address'")
		all, err := s.Status(t.Context())
		require.NoError(t, err)
		assert.Equal(t, "reports", all[0].LastJob.Queue)
		assert.False(t, all[0].NeedsAttention(), "the job retries")
	})
}
