package app_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const period = 10 * time.Second

// version is one build of a service. Its entry "cleanup" has the first of its queues and job types.
type version struct {
	queues, types []string
	enqueueOnly   bool
}

func (v version) build(t *testing.T, db *sqlite.DB) *app.App[*sqlite.Queue] {
	a := app.New(db, app.Config{Logger: sqltest.Quiet})
	require.NoError(t, a.Migrate(t.Context()))
	for _, name := range v.types {
		job.Define[string](name).Work(a.Router, succeed)
	}
	for _, name := range v.queues {
		if !v.enqueueOnly {
			a.Queue(name, 1)
		}
	}
	a.Schedule("cleanup", schedule.Every(period), a.EnqueueOnly(v.queues[0]), job.Define[string](v.types[0]).Periodic(nil))
	return a
}

func countJobs(t *testing.T, db *sqlite.DB, queue string) int {
	return sqltest.One[int](t, db.Database(), fmt.Sprintf("SELECT count(*) FROM jobs WHERE queue LIKE '%s'", queue))
}

func TestSchedule_GivesEachServiceAllRunsOfASharedName(t *testing.T) {
	for _, enqueueOnly := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			db := openSQLite(t)
			shop := version{[]string{"shop"}, []string{"shop.cleanup", "email"}, enqueueOnly}
			billing := version{[]string{"billing"}, []string{"billing.cleanup", "email"}, enqueueOnly}
			apps := []*app.App[*sqlite.Queue]{shop.build(t, db), billing.build(t, db), shop.build(t, db), billing.build(t, db)}
			for _, a := range apps {
				start(t, a.Run)
			}
			time.Sleep(3*period + time.Second)
			assert.Equal(t, 3, countJobs(t, db, "shop"))
			assert.Equal(t, 3, countJobs(t, db, "billing"))

			for i, v := range []version{shop, billing} {
				idle := v.build(t, db).Scheduler
				require.NoError(t, idle.Pause(t.Context(), "cleanup"))
				paused, err := apps[i].Scheduler.Status(t.Context())
				require.NoError(t, err)
				assert.True(t, paused[0].Paused)
				assert.Equal(t, "cleanup", paused[0].Name)
				assert.Equal(t, v.queues[0], paused[0].LastJob.Queue)
				time.Sleep(period)
				require.NoError(t, idle.Resume(t.Context(), "cleanup"))
			}
			assert.Equal(t, 4, countJobs(t, db, "shop"), "a pause applies to one service")
			assert.Equal(t, 4, countJobs(t, db, "billing"))
			assert.Equal(t, 8, sqltest.One[int](t, db.Database(), `SELECT count(*) FROM jobs WHERE headers ->> 'x-settle-entry' = 'cleanup'`))

			billing.queues = []string{"invoices"}
			start(t, billing.build(t, db).Run)
			if !enqueueOnly { // otherwise it would not handle the old type
				shop.types = []string{"shop.purge", "shop.cleanup"}
			}
			start(t, shop.build(t, db).Run)
			time.Sleep(2 * period)
			assert.Equal(t, 6, countJobs(t, db, "shop%"), "each service can be deployed")
			assert.Equal(t, 6, countJobs(t, db, "billing")+countJobs(t, db, "invoices"))
		})
	}
}

// region has no encoding for its zero value.
type region string

func (r region) MarshalText() ([]byte, error) {
	if r == "" {
		return nil, errors.New("no region")
	}
	return []byte(r), nil
}

func TestSchedule_SeparatesServicesWhoseZeroArgumentsAreInvalid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openSQLite(t)
		for _, name := range []string{"shop", "billing"} {
			a, _ := migrated(t, db, app.Config{})
			cleanup := job.Define[region](name).Periodic(func(time.Time) region { return "eu" })
			a.Schedule("cleanup", schedule.Every(period), a.EnqueueOnly(name), cleanup)
			start(t, a.Run)
		}
		time.Sleep(2*period + time.Second)
		assert.Equal(t, 2, countJobs(t, db, "shop"))
		assert.Equal(t, 2, countJobs(t, db, "billing"))
	})
}

func TestSchedule_SeparatesServicesThatShareAnOutbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openSQLite(t)
		box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		require.NoError(t, box.CreateTable(t.Context()))
		scheduler := func(destination, jobType string) *schedule.Scheduler {
			return &schedule.Scheduler{DB: db, Logger: sqltest.Quiet, Entries: []schedule.Entry{{
				Name: "cleanup", When: schedule.Every(period), To: box, Message: job.Define[string](jobType).Periodic(nil, job.To(destination)),
			}}}
		}
		require.NoError(t, scheduler("shop", "x").CreateTable(t.Context()))
		// Each service also has a deploy in progress.
		for _, v := range [][2]string{{"shop", "x"}, {"billing", "y"}, {"store", "x"}, {"invoices", "y"}} {
			start(t, scheduler(v[0], v[1]).Run)
			time.Sleep(time.Second)
		}
		time.Sleep(2 * period)
		records := func() int { return sqltest.One[int](t, db.Database(), "SELECT count(*) FROM outbox") }
		assert.Equal(t, 4, records())

		require.NoError(t, scheduler("billing", "y").Pause(t.Context(), "cleanup"))
		time.Sleep(period)
		assert.Equal(t, 5, records())
		shop, err := scheduler("shop", "x").Status(t.Context())
		require.NoError(t, err)
		assert.False(t, shop[0].Paused, "a scheduler that does not run finds its own service")
	})
}

func TestSchedule_PublishesEachInstantOnceInADeploy(t *testing.T) {
	before := version{queues: []string{"a"}, types: []string{"x"}}
	for name, after := range map[string]version{
		"queue":                    {queues: []string{"b"}, types: []string{"x"}},
		"type, with the old type":  {queues: []string{"a"}, types: []string{"y", "x"}},
		"both, with the old type":  {queues: []string{"b"}, types: []string{"y", "x"}},
		"queue, without consumers": {queues: []string{"b"}, types: []string{"x"}, enqueueOnly: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := openSQLite(t)
				start(t, before.build(t, db).Run)
				time.Sleep(time.Second)
				start(t, after.build(t, db).Run)
				time.Sleep(2 * period)
				assert.Equal(t, 2, countJobs(t, db, "%"))
			})
		})
	}
}

func TestSchedule_ReportsAnEntryWhoseLastJobIsADeadLetter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := migrated(t, openSQLite(t), app.Config{})
		a.Runtime.Attention.After = time.Second
		a.Schedule("Digest", schedule.Every(time.Hour), a.Queue("default", 1), job.Define[int]("greet").Periodic(nil))
		start(t, a.Run)
		time.Sleep(time.Second)
		require.NoError(t, a.Scheduler.RunNow(t.Context(), "digest"))
		time.Sleep(20 * time.Second)
		symptoms := a.Runtime.Symptoms()
		i := slices.IndexFunc(symptoms, func(s settle.Symptom) bool { return s.Source == a.Scheduler.Name() })
		require.GreaterOrEqual(t, i, 0)
		assert.Contains(t, symptoms[i].Text, `1, such as "Digest". Its last job is a dead letter`)
		assert.Equal(t, settle.SeverityWarning, symptoms[i].Severity)
	})
}
