package schedule

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

var noon = time.Date(2026, 12, 17, 12, 0, 0, 0, time.UTC)

// stamped returns a message whose body is its scheduled time.
func stamped(at time.Time) settle.Message {
	return settle.Message{To: "main", Body: []byte(at.UTC().Format("2 15:04:05"))}
}

// prepare returns a runner that the test polls by hand. Its clock reads *now.
func prepare(t testing.TB, s *Scheduler, now *time.Time) *runner {
	t.Helper()
	s.Logger = sqltest.Quiet
	r, err := s.settings()
	require.NoError(t, err)
	r.clock = func(context.Context) (time.Time, error) { return *now, nil }
	r.pollWait = sqltest.Deadline
	return r
}

func pollOnce(t testing.TB, r *runner) time.Duration {
	t.Helper()
	wait, err := r.poll(t.Context())
	require.NoError(t, err)
	return wait
}

// published returns the bodies in the table jobs, ordered by id.
func published(t testing.TB, db *engine.Database) []string {
	t.Helper()
	rows, err := db.DB.Query(t.Context(), "SELECT payload FROM jobs ORDER BY id")
	require.NoError(t, err)
	all := []string{}
	for rows.Next() {
		var body []byte
		require.NoError(t, rows.Scan(&body))
		all = append(all, string(body))
	}
	require.NoError(t, errors.Join(rows.Err(), rows.Close()))
	return all
}

func TestScheduler_ConcurrentSchedulersPublishEachRunOnce(t *testing.T) {
	t.Parallel()
	eachDatabaseIn(t, nil, func(t *testing.T, open func() DB) {
		now := noon
		var all []*runner
		var db *engine.Database
		for range 3 {
			on := open()
			db = on.Database()
			jobs := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
			for range 3 {
				s := &Scheduler{DB: on, Entries: []Entry{{Name: "hourly", When: Every(time.Hour), To: jobs, Message: stamped}}}
				require.NoError(t, s.CreateTable(t.Context()))
				all = append(all, prepare(t, s, &now))
			}
		}
		together := func() {
			var turns sync.WaitGroup
			for _, r := range all {
				turns.Go(func() {
					_, err := r.poll(t.Context())
					assert.NoError(t, err)
				})
			}
			turns.Wait()
		}
		together()
		assert.Empty(t, published(t, db), "an entry begins when it is first run")
		want := []string{}
		for range 12 {
			now = now.Add(30 * time.Minute)
			together()
			if now.Minute() == 0 {
				want = append(want, now.Format("2 15:04:05"))
			}
			require.Equal(t, want, published(t, db))
		}
		for _, r := range all {
			for _, p := range r.entries {
				assert.NoError(t, p.lastErr)
			}
		}
		began := time.Now() // a poll deducts its own duration from the wait
		wait := pollOnce(t, all[0])
		assert.InDelta(t, time.Minute, wait, float64(time.Since(began)), "the scheduler polls at least once a minute")
		now = now.Add(time.Hour - 10*time.Second)
		began = time.Now()
		wait = pollOnce(t, all[0])
		assert.InDelta(t, 10*time.Second, wait, float64(time.Since(began)), "the scheduler wakes for the next run")
	})
}

// Entry.Missed selects which missed runs are published after downtime.
func TestMissedTimes(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		missed  Missed
		after   time.Duration
		want    []string
		minutes bool
	}{
		{MissedLast, 5*time.Hour + 10*time.Minute, []string{"17 17:00:00"}, false},
		{MissedAll, 3*time.Hour + 10*time.Minute, []string{"17 13:00:00", "17 14:00:00", "17 15:00:00"}, false},
		{MissedNone, 5*time.Hour + 10*time.Minute, []string{}, false},
		{MissedNone, 5*time.Hour + 30*time.Second, []string{"17 17:00:00"}, false},
		{MissedLast, 365*24*time.Hour + 30*time.Second, []string{"17 12:00:00"}, true},
	} {
		t.Run(fmt.Sprint(c.missed, c.after), func(t *testing.T) {
			db := openFile(t)
			jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
			now := noon
			when := Every(time.Hour)
			if c.minutes {
				when = Cron("* * * * *", "")
			}
			s := &Scheduler{DB: db, Entries: []Entry{{Name: "hourly", When: when, To: jobs, Message: stamped, Missed: c.missed}}}
			require.NoError(t, s.CreateTable(t.Context()))
			r := prepare(t, s, &now)
			pollOnce(t, r)
			now = now.Add(c.after)
			pollOnce(t, r)
			pollOnce(t, r)
			assert.Equal(t, c.want, published(t, db.Database()))
			now = now.Truncate(time.Hour).Add(time.Hour)
			pollOnce(t, r)
			assert.Len(t, published(t, db.Database()), len(c.want)+1, "the next run is published")
		})
	}
	t.Run("more than go into a transaction", func(t *testing.T) {
		db := openFile(t)
		jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		now := noon
		s := &Scheduler{DB: db, Entries: []Entry{{Name: "each minute", When: Every(time.Minute), To: jobs, Message: stamped, Missed: MissedAll}}}
		require.NoError(t, s.CreateTable(t.Context()))
		r := prepare(t, s, &now)
		pollOnce(t, r)
		now = now.Add(250 * time.Minute)
		assert.Zero(t, pollOnce(t, r), "there is more to do")
		assert.Zero(t, pollOnce(t, r))
		assert.NotZero(t, pollOnce(t, r))
		assert.Len(t, published(t, db.Database()), 250)
	})
}

func TestScheduler_RunsEntriesConcurrently(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	begun := make(chan struct{}, 2)
	s := &Scheduler{DB: db}
	for _, name := range []string{"a", "b"} {
		s.Entries = append(s.Entries, Entry{Name: name, When: Every(time.Hour), To: jobs, Message: func(time.Time) settle.Message {
			begun <- struct{}{}
			assert.Eventually(t, func() bool { return len(begun) == 2 }, sqltest.Deadline, time.Millisecond, "%s timed out waiting for the other entry", name)
			return settle.Message{Body: []byte(name)}
		}})
	}
	require.NoError(t, s.CreateTable(t.Context()))
	r := prepare(t, s, &now)
	pollOnce(t, r)
	now = now.Add(time.Hour)
	pollOnce(t, r)
	assert.ElementsMatch(t, []string{"a", "b"}, published(t, db.Database()))
}

// The slow entry is also not started a second time while it runs.
func TestScheduler_SlowEntryDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	free := make(chan struct{})
	s := &Scheduler{DB: db, Entries: []Entry{
		{Name: "slow", When: Every(time.Hour), To: jobs, Message: func(time.Time) settle.Message { <-free; return settle.Message{Body: []byte("slow")} }},
		{Name: "quick", When: Every(time.Hour), To: jobs, Message: stamped},
	}}
	require.NoError(t, s.CreateTable(t.Context()))
	r := prepare(t, s, &now)
	pollOnce(t, r)
	r.pollWait = 10 * time.Millisecond
	for n := range 3 {
		now = now.Add(time.Hour)
		for len(published(t, db.Database())) == n {
			assert.LessOrEqual(t, pollOnce(t, r), busyWait)
		}
	}
	close(free)
	r.goroutines.Wait()
	assert.Equal(t, []string{"17 13:00:00", "17 14:00:00", "17 15:00:00", "slow"}, published(t, db.Database()))
}

func TestScheduler_UniqueKeyPreventsOverlap(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	s := &Scheduler{DB: db, Entries: []Entry{{Name: "report", When: Every(time.Hour), To: jobs, Message: func(at time.Time) settle.Message {
		m := stamped(at)
		m.Unique = settle.Unique{Key: "report", Tell: true}
		return m
	}}}}
	require.NoError(t, s.CreateTable(t.Context()))
	r := prepare(t, s, &now)
	for range 4 {
		pollOnce(t, r)
		now = now.Add(time.Hour)
	}
	assert.Equal(t, []string{"17 13:00:00"}, published(t, db.Database()))
}

// until is a When with a single run time.
type until time.Time

func (u until) String() string { return time.Time(u).String() }

func (u until) Next(after time.Time) time.Time {
	if after.Before(time.Time(u)) {
		return time.Time(u)
	}
	return time.Time{}
}

func TestScheduler_PublishesMissedFinalRun(t *testing.T) {
	t.Parallel()
	for _, missed := range []Missed{MissedLast, MissedAll} {
		db := openFile(t)
		jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		now := noon
		s := &Scheduler{DB: db, Entries: []Entry{{Name: "once", When: until(noon.Add(time.Hour)), To: jobs, Message: stamped, Missed: missed}}}
		require.NoError(t, s.CreateTable(t.Context()))
		r := prepare(t, s, &now)
		pollOnce(t, r)
		now = now.Add(time.Hour + 5*time.Minute)
		for range 2 {
			assert.Greater(t, pollOnce(t, r), maxPollInterval/2)
			assert.Equal(t, []string{"17 13:00:00"}, published(t, db.Database()))
		}
	}
}

func TestScheduler_LockedEntryDoesNotBlockOthers(t *testing.T) {
	t.Parallel()
	sqltest.OnFakeClock(t, sqltest.Postgres, sqltest.NewDatabase(t, sqltest.Postgres), func(t *testing.T, connect func() *sqltest.ClockLine) {
		db, err := postgres.Wrap(connect().Pool, postgres.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, db.Close()) })
		sqltest.FailOnFallback(t, db.Database())
		jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		now := noon
		var entries []Entry
		for _, name := range []string{"locked", "free"} {
			entries = append(entries, Entry{Name: name, When: Every(time.Hour), To: jobs, Message: func(time.Time) settle.Message { return settle.Message{Body: []byte(name)} }})
		}
		s := &Scheduler{DB: db, Entries: entries}
		require.NoError(t, s.CreateTable(t.Context()))
		r := prepare(t, s, &now)
		r.lockTimeout = 500 * time.Millisecond
		pollOnce(t, r)
		now = now.Add(time.Hour)
		on := db.Database()
		require.NoError(t, on.Transact(t.Context(), on.DB, func(ex engine.Execer) error {
			_, err := ex.Exec(t.Context(), "SELECT 1 FROM schedules WHERE entry LIKE 'locked%' FOR UPDATE")
			assert.Less(t, pollOnce(t, r), maxPollInterval, "it is tried again soon")
			assert.Equal(t, []string{"free"}, published(t, on))
			return err
		}))
		pollOnce(t, r)
		assert.Equal(t, []string{"free", "locked"}, published(t, on))
	})
}

func TestScheduler_PublishesToOutbox(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		now := noon
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		require.NoError(t, box.CreateTable(t.Context()))
		s := &Scheduler{DB: db, Entries: []Entry{{Name: "hourly", When: Every(time.Hour), To: box, Message: stamped}}}
		require.NoError(t, s.CreateTable(t.Context()))
		r := prepare(t, s, &now)
		pollOnce(t, r)
		now = now.Add(time.Hour)
		pollOnce(t, r)
		pollOnce(t, r)
		counts, err := box.Count(t.Context())
		require.NoError(t, err)
		assert.Equal(t, outbox.Counts{Waiting: 1}, counts)
	})
}

// ahead is a dialect whose clock is a day ahead.
type ahead struct{ schema.Dialect }

func (a ahead) Now(c schema.Column) string {
	if a.Name() == "postgres" {
		return "(" + a.Dialect.Now(c) + " + interval '1 day')"
	}
	return "(" + a.Dialect.Now(c) + " + INTERVAL 1 DAY)"
}

func TestScheduler_UsesDatabaseClock(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		db := open()
		r, err := (&Scheduler{DB: db}).settings()
		require.NoError(t, err)
		now, err := r.clock(t.Context())
		require.NoError(t, err)
		assert.WithinDuration(t, time.Now(), now, time.Minute)
		if r.table.DB.OneWriter {
			return // SQLite uses the machine's clock
		}
		r.table.DB = &engine.Database{Dialect: ahead{r.table.DB.Dialect}, DB: r.table.DB.DB}
		now, err = r.clock(t.Context())
		require.NoError(t, err)
		assert.WithinDuration(t, time.Now().Add(24*time.Hour), now, time.Minute)
	})
}

// Run publishes until its context ends. With invalid settings it fails immediately.
func TestRun(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	s := &Scheduler{DB: db, Logger: sqltest.Quiet, Entries: []Entry{{Name: "a", When: Every(time.Second), To: jobs, Message: stamped}}}
	refused := func(wantErr string) {
		t.Helper()
		var config *settle.ConfigError
		require.ErrorAs(t, s.Run(t.Context()), &config)
		assert.ErrorContains(t, config, wantErr)
	}
	refused("create it with CreateTable")
	require.NoError(t, s.CreateTable(t.Context()))
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- s.Run(ctx) }()
	sqltest.Eventually(t, db.Database(), 2, "SELECT min(2, count(*)) FROM jobs")
	cancel()
	require.NoError(t, <-ended)

	s.Entries = append(s.Entries, Entry{Name: "A", When: Every(time.Second), To: jobs, Message: stamped})
	refused(`duplicate entry name "A"`)
	s.Entries[1] = Entry{Name: "b", When: Cron("61 * * * *", ""), To: jobs, Message: stamped}
	refused("use * or 0 to 59")
}

// Messages are published in the scheduler's transaction, which cannot span databases.
func TestRun_RejectsTargetInAnotherDatabase(t *testing.T) {
	t.Parallel()
	here := openFile(t)
	there := openFile(t)
	for _, to := range []Target{engine.NewQueue(there.Database(), sqlq.Standard("jobs", "main")), outbox.New(there, outbox.Standard("outbox"), outbox.Options{})} {
		s := &Scheduler{DB: here, Entries: []Entry{{Name: "a", When: Every(time.Hour), To: to, Message: stamped}}}
		var config *settle.ConfigError
		require.ErrorAs(t, s.Run(t.Context()), &config)
		assert.Equal(t, "Entries[0].To", config.Setting)
	}
}
