package app_test

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// replica is a running app with one queue.
type replica struct {
	queue app.Queue
	ui    http.Handler
	stop  func()
}

// startReplica starts an app with the given entries. handle gets their report jobs.
type startReplica func(handle reportHandler, entries ...schedule.Entry) replica

type reportHandler = func(ctx context.Context, name string, d *settle.Delivery) settle.Outcome

// eachDatabaseOnFakeClock runs a test on each database. Its replicas share that database.
func eachDatabaseOnFakeClock(t *testing.T, test func(*testing.T, startReplica)) {
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			if kind != sqltest.SQLite {
				services.Extended(t)
			}
			t.Parallel()
			sqltest.OnFakeClock(t, kind, sqltest.NewDatabase(t, kind), func(t *testing.T, connect func() *sqltest.ClockLine) {
				switch line := connect(); kind {
				case sqltest.SQLite:
					db, err := sqlite.Open(line.DSN, sqlite.Options{})
					require.NoError(t, err)
					test(t, replicasOf(t, db, db.Close))
				case sqltest.Postgres:
					db, err := postgres.Wrap(line.Pool, postgres.Options{})
					require.NoError(t, err)
					test(t, replicasOf(t, db, db.Close))
				default:
					db, err := mysql.Open(line.DSN, mysql.Options{})
					require.NoError(t, err)
					test(t, replicasOf(t, db, db.Close))
				}
			})
		})
	}
}

func replicasOf[Q app.Queue](t *testing.T, db app.DB[Q], closeDB func() error) startReplica {
	t.Cleanup(func() { assert.NoError(t, closeDB()) })
	migrated(t, db, app.Config{})
	return func(handle reportHandler, entries ...schedule.Entry) replica {
		a := app.New(db, app.Config{Logger: sqltest.Quiet})
		report.Handle(a.Router, handle)
		queue := a.Queue("default", 8)
		for _, entry := range entries {
			entry.To = queue
			require.NoError(t, a.Scheduler.Add(entry))
		}
		return replica{queue, a.UI(), start(t, a.Run)}
	}
}

// reportEntry returns an entry whose jobs have its name as their argument.
func reportEntry(name string, when schedule.When, options ...job.Option) schedule.Entry {
	return schedule.Entry{Name: name, When: when, Message: report.Periodic(func(time.Time) string { return name }, options...)}
}

var retryInAnHour = settle.RetryAfter(time.Hour, errors.New("not fixed"))

// jobsIn returns the row ids of the jobs in a state.
func (r replica) jobsIn(t *testing.T, state sqlq.JobState) []string {
	ids, err := r.queue.SelectJobs(t.Context(), sqlq.JobFilter{State: state, DeadLetter: "default.dead"})
	require.NoError(t, err)
	return ids
}

// retryNow ends the delays of all retries, and waits for their outcomes.
func (r replica) retryNow(t *testing.T) {
	for _, id := range r.jobsIn(t, sqlq.JobRetrying) {
		require.NoError(t, r.queue.Reschedule(t.Context(), id, 0))
	}
	time.Sleep(2 * time.Second)
}

func TestRunOnStart_UsesUpNoAttempts(t *testing.T) {
	t.Parallel()
	eachDatabaseOnFakeClock(t, func(t *testing.T, startReplica startReplica) {
		var mu sync.Mutex
		attempts := make(map[string][]int)
		fail := func(_ context.Context, name string, d *settle.Delivery) settle.Outcome {
			mu.Lock()
			defer mu.Unlock()
			attempts[name] = append(attempts[name], d.Attempt)
			return retryInAnHour
		}
		var entries []schedule.Entry
		for i, name := range []string{"one", "two", "three"} {
			entry := reportEntry(name, schedule.Cron("0 0 1 6 *", "UTC"), job.AttemptLimit(i+1))
			entry.RunOnStart = true
			entries = append(entries, entry)
		}
		for range 3 {
			replicas := []replica{startReplica(fail, entries...), startReplica(fail, entries...)}
			time.Sleep(5 * time.Second)
			for _, r := range replicas {
				r.stop()
			}
			time.Sleep(time.Minute)
		}
		r := startReplica(fail)
		require.Len(t, r.jobsIn(t, sqlq.JobRetrying), 2)
		assert.Len(t, r.jobsIn(t, sqlq.JobDead), 3, "a job with one attempt leaves no retry, so each deploy adds one")

		for range 2 {
			r.retryNow(t)
		}
		assert.Len(t, r.jobsIn(t, sqlq.JobDead), 5, "the limits still apply")
		r.stop()
		assert.Equal(t, map[string][]int{"one": {1, 1, 1}, "two": {1, 1, 1, 2}, "three": {1, 1, 1, 2, 3}}, attempts)
	})
}

var (
	scheduleName = regexp.MustCompile(`<th scope="row" class="name">(\S+) <span`)
	htmlTag      = regexp.MustCompile(`<[^>]*>`)
)

// failedSchedules returns the names on the Failed tab of the schedules, and the text of that page.
func (r replica) failedSchedules() (names []string, text string) {
	page := assert.HTTPBody(uitest.Local(r.ui).ServeHTTP, http.MethodGet, "/", map[string][]string{"view": {"schedules"}, "state": {"failed"}})
	for _, found := range scheduleName.FindAllStringSubmatch(page, -1) {
		names = append(names, found[1])
	}
	return names, strings.Join(strings.Fields(htmlTag.ReplaceAllString(page, " ")), " ")
}

func TestSchedule_FailsWhileTheHolderOfItsKeyRetries(t *testing.T) {
	t.Parallel()
	eachDatabaseOnFakeClock(t, func(t *testing.T, startReplica startReplica) {
		fixed := make(chan struct{})
		handle := func(ctx context.Context, name string, d *settle.Delivery) settle.Outcome {
			switch {
			case name == "sleeping":
				return settle.Snooze(time.Hour)
			case name != "slow" && d.Attempt == 1:
				return retryInAnHour
			}
			select {
			case <-fixed:
			case <-ctx.Done():
			}
			return settle.Ack()
		}
		const interval = 4 * time.Second
		every := schedule.Every(interval)
		daily := reportEntry("for", every)
		daily.Message = func(at time.Time) settle.Message { // Add rejects a fixed key
			return reportEntry("for", every, job.UniqueFor(at.Format(time.DateOnly), time.Hour)).Message(at)
		}
		r := startReplica(handle,
			reportEntry("unique", every, job.Unique("unique")),
			daily,
			reportEntry("per", every, job.UniquePer("per", time.Hour)),
			reportEntry("sleeping", every, job.Unique("sleeping")),
			reportEntry("slow", every, job.Unique("slow")),
		)
		failing := []string{"for", "per", "unique"}
		time.Sleep(interval / 4) // so that no check coincides with an instant
		for skips := range 8 {
			time.Sleep(interval)
			names, _ := r.failedSchedules()
			require.Equal(t, failing, names, "after %d skips", skips)
		}
		_, text := r.failedSchedules()
		assert.Contains(t, text, "All 5 Problems 4 Failed 3 Skipped 5", "the sleeping job blocks its schedule too")
		assert.Equal(t, 3, strings.Count(text, "earlier job: retrying"))

		r.retryNow(t)
		require.Len(t, r.jobsIn(t, sqlq.JobRunning), 4)
		names, _ := r.failedSchedules()
		assert.Equal(t, failing, names, "the retries are running")

		close(fixed)
		time.Sleep(time.Second)
		names, text = r.failedSchedules()
		assert.Empty(t, names)
		assert.Contains(t, text, "All 5 Problems 1 Failed 0")
	})
}
