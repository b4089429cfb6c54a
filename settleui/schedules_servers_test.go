package settleui_test

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file tests the pages of schedules through the HTTP handler, on each database.

// scheduleSite is a database with a queue table, a schedule table and a store.
type scheduleSite struct {
	t     *testing.T
	db    schedule.DB
	queue *engine.Queue
	store *schedule.Store
}

func eachScheduleSite(t *testing.T, test func(t *testing.T, s scheduleSite)) {
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			var db interface {
				schedule.DB
				Close() error
			}
			var err error
			switch dsn := sqltest.NewDatabase(t, kind); kind {
			case sqltest.SQLite:
				db, err = sqlite.Open(dsn, sqlite.Options{})
			case sqltest.Postgres:
				db, err = postgres.Open(dsn, postgres.Options{})
			default:
				db, err = mysql.Open(dsn, mysql.Options{})
			}
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			s := scheduleSite{t: t, db: db, queue: engine.NewQueue(db.Database(), sqlq.Jobs("jobs", "emails"))}
			s.store = &schedule.Store{DB: db, To: s.queue}
			require.NoError(t, db.Database().Migrate(t.Context(), s.queue.Migrations(), s.scheduler().Migrations(), s.store.Migrations()))
			test(t, s)
		})
	}
}

// scheduler returns a scheduler with the entry "cleanup" of a job type, or without entries.
func (s scheduleSite) scheduler(jobType ...string) *schedule.Scheduler {
	scheduler := &schedule.Scheduler{DB: s.db, Logger: sqltest.Quiet}
	for _, name := range jobType {
		scheduler.Entries = []schedule.Entry{{
			Name: "cleanup", When: schedule.Cron("0 0 1 6 *", ""), To: s.queue, Missed: schedule.MissedAll, Message: job.Define[int](name).Periodic(nil),
		}}
	}
	return scheduler
}

func (s scheduleSite) ui(schedulers ...*schedule.Scheduler) *visitor {
	return &visitor{t: s.t, page: settleui.NewStandalone(settleui.Options{
		Allow: func(*http.Request) bool { return true }, Logger: sqltest.Quiet,
		Tables: []sqlq.Browser{s.queue}, Schedulers: schedulers, ScheduleStores: []*schedule.Store{s.store},
	})}
}

func (s scheduleSite) serve(service settle.Service) {
	rt := &settle.Runtime{Logger: sqltest.Quiet}
	rt.Add(service)
	run(s.t, rt)
}

func (s scheduleSite) exec(statement string) { sqltest.Exec(s.t, s.db.Database(), statement) }

func (s scheduleSite) jobs() int {
	return sqltest.One[int](s.t, s.db.Database(), "SELECT count(*) FROM jobs")
}

// pressScheduleButton submits the form of a row that has a button, with that button.
func pressScheduleButton(row view, do string) view {
	row.visitor.t.Helper()
	for form := range strings.SplitSeq(row.html, "</form>") {
		if strings.Contains(form, `name="do" value="`+do+`"`) {
			row.html = doButton.ReplaceAllString(form, `<button name="do" value="`+do+`"`)
			return row.submit()
		}
	}
	require.FailNow(row.visitor.t, "no button "+do, row.text())
	return row
}

func TestScheduleActions_SayWhatTheyDrop(t *testing.T) {
	eachScheduleSite(t, func(t *testing.T, s scheduleSite) {
		s.exec("INSERT INTO schedules VALUES ('cleanup: 0 0 1 6 *', '2019-06-01T00:00:00Z'), ('retired: @daily', '2020-01-15T00:00:00Z')")
		v := s.ui(s.scheduler("shop"))
		row := func(name string) view { return v.open(schedulesView).scheduleRow(name) }
		const missed = "2020-06-01 00:00:00 UTC"
		assert.Contains(t, row("cleanup").text(), "Pause cleanup and drop its missed runs since "+missed)
		assert.Contains(t, pressScheduleButton(row("cleanup"), "pause").text(), "Resuming drops any runs since "+missed)
		resumed := pressScheduleButton(row("cleanup"), "resume")
		assert.Contains(t, resumed.text(), "was resumed. Any runs from "+missed+" to ")
		pressScheduleButton(row("cleanup"), "pause")
		assert.NotContains(t, v.open(resumed.address).text(), "was resumed")

		shown := row("cleanup")
		assert.Contains(t, pressScheduleButton(shown, "run").text(), "was enqueued")
		assert.Equal(t, http.StatusConflict, pressScheduleButton(shown, "run").code)
		assert.Equal(t, 1, s.jobs())

		assert.Contains(t, pressScheduleButton(row("retired"), "pause").text(), "Forget retired and its missed runs, history and pause")
		forgotten := pressScheduleButton(row("retired"), "forget")
		assert.Contains(t, forgotten.text(), "was forgotten, with its missed runs and its history. Its pause was removed too")
		assert.Equal(t, []string{"cleanup"}, forgotten.scheduleNames())
	})
}

func TestScheduleActions_ChangeOnlyTheServiceOfTheirRow(t *testing.T) {
	eachScheduleSite(t, func(t *testing.T, s scheduleSite) {
		shop, billing := s.scheduler("shop"), s.scheduler("billing")
		for i, scheduler := range []*schedule.Scheduler{shop, billing} {
			s.serve(scheduler)
			sqltest.Eventually(t, s.db.Database(), i+1, "SELECT count(*) FROM schedules WHERE entry LIKE 'cleanup%'")
		}
		paused := func() (all []bool) {
			for _, scheduler := range []*schedule.Scheduler{shop, billing} {
				status, err := scheduler.Status(t.Context())
				require.NoError(t, err)
				all = append(all, status[0].Paused)
			}
			return all
		}
		own := s.ui(billing).open(schedulesView)
		assert.NotContains(t, own.text(), "not started")
		pressScheduleButton(own.scheduleRow("cleanup"), "pause")
		assert.Equal(t, []bool{false, true}, paused())

		operator := s.ui(s.scheduler())
		rejected := operator.post(schedulesView, "do", "pause", "scheduler", "."+shop.Name(), "entry", "cleanup")
		assert.Equal(t, http.StatusBadRequest, rejected.code)
		assert.Contains(t, rejected.text(), `"cleanup@" (job type "shop"`)
		pressScheduleButton(operator.open(schedulesView).scheduleRow("cleanup@"), "pause")
		assert.Equal(t, []bool{true, true}, paused())
	})
}

func TestStoredScheduleActions_MatchTheirPage(t *testing.T) {
	eachScheduleSite(t, func(t *testing.T, s scheduleSite) {
		for _, name := range []string{"digest/acme", "report/acme"} {
			require.NoError(t, s.store.Put(t.Context(), schedule.Stored{Name: name, When: schedule.Every(100_000 * time.Hour), Job: storedReport.Template(name)}))
		}
		v := s.ui()
		assert.Equal(t, []string{"digest/acme"}, v.open(storedView+"&prefix="+url.QueryEscape(" digest/\t")).scheduleNames())
		row := func() view { return v.open(storedView).scheduleRow("digest/acme") }

		running := row()
		paused := pressScheduleButton(running, "pause")
		assert.Contains(t, paused.text(), "was paused")
		assert.Equal(t, []string{"digest/acme"}, paused.follow("Paused").scheduleNames())
		assert.Contains(t, pressScheduleButton(row(), "resume").text(), "was resumed.")
		assert.NotContains(t, v.open(paused.address).text(), "was paused")
		repeated := pressScheduleButton(running, "pause")
		assert.Equal(t, http.StatusConflict, repeated.code)
		assert.NotContains(t, repeated.text(), "was paused")

		s.serve(s.store)
		shown := row()
		assert.Contains(t, pressScheduleButton(shown, "run").text(), "was requested")
		sqltest.Eventually(t, s.db.Database(), 1, "SELECT count(*) FROM jobs")
		assert.Equal(t, http.StatusConflict, pressScheduleButton(shown, "run").code)
		assert.Equal(t, []string{"report/acme"}, pressScheduleButton(row(), "delete").scheduleNames())
		assert.Equal(t, 1, s.jobs())
	})
}
