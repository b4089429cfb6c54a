package schedule

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestRunOnStart_PublishesOnceForProcessesThatStartTogether(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		jobs := sqltest.Create(t, db.Database(), sqlq.Jobs("jobs", "main"))
		entry := Entry{Name: "hourly", When: Every(time.Hour), To: jobs, Message: stamped, RunOnStart: true}
		reader := &Scheduler{DB: db}
		require.NoError(t, reader.CreateTable(t.Context()))
		var now time.Time
		var all []*runner
		var want []string
		for _, step := range []struct {
			after  time.Duration
			starts int
			adds   []string
		}{
			{time.Minute, 3, []string{"17 12:01:00"}},
			{119 * time.Second, 1, nil},
			{5 * time.Minute, 0, nil},
			{10 * time.Minute, 13, []string{"17 12:10:00"}},
			{90 * time.Minute, 3, []string{"17 13:00:00"}}, // the missed instant is the run at start
			{2 * time.Hour, 0, []string{"17 14:00:00"}},
		} {
			now = noon.Add(step.after)
			var started []*runner
			for range step.starts {
				started = append(started, prepare(t, &Scheduler{DB: db, Entries: []Entry{entry}}, &now))
			}
			pollTogether(t, started)
			all = append(all, started...)
			pollTogether(t, all)
			want = append(want, step.adds...)
			require.Equal(t, want, published(t, db.Database()), step.after)
			sqltest.Exec(t, db.Database(), "UPDATE jobs SET processed_at = created_at, unique_key = NULL")
		}
		rows, err := reader.Status(t.Context())
		require.NoError(t, err)
		assert.Len(t, rows, 1, "the start row is no entry")
	})
}

func pollTogether(t *testing.T, runners []*runner) {
	var polls sync.WaitGroup
	for _, r := range runners {
		r.lockTimeout = sqltest.Deadline
		polls.Go(func() {
			_, err := r.poll(t.Context())
			assert.NoError(t, r.health(err))
		})
	}
	polls.Wait()
}

func TestRunOnStart_RetriesAFailedRun(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	message := func(at time.Time) settle.Message {
		m := stamped(at)
		if at.Equal(noon) {
			m.Unique.For = time.Hour // invalid without a key
		}
		return m
	}
	s := &Scheduler{DB: db, Entries: []Entry{{Name: "hourly", When: Every(time.Hour), To: jobs, Message: message, RunOnStart: true}}}
	require.NoError(t, s.CreateTable(t.Context()))
	now := noon
	first := prepare(t, s, &now)
	second := prepare(t, s, &now)
	for _, r := range []*runner{first, second} {
		pollOnce(t, r)
		require.ErrorContains(t, r.health(nil), `publishing "hourly" at start`)
	}
	for _, r := range []*runner{first, second} {
		now = now.Add(5 * time.Minute)
		pollOnce(t, r)
		require.NoError(t, r.health(nil))
	}
	assert.Equal(t, []string{"17 12:05:00"}, published(t, db.Database()))
}
