package manyqueues

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file tests a fair queue, which replaces a queue for each tenant.

// tenantJob is the job with a number among those of its tenant.
type tenantJob struct {
	Tenant string
	Number int
}

var importJob = job.Define[tenantJob]("import")

// tenants is a database, and the jobs that its processes have started.
type tenants struct {
	t    *testing.T
	open func(workers int, by control.By, options ...app.Option) (*app.Base, settle.Publisher, *control.Control)

	mu      sync.Mutex // guards started
	started []tenantJob
}

func fairApp[Q app.Queue](t *testing.T, db app.DB[Q], workers int, by control.By, options []app.Option) (*app.Base, settle.Publisher, *control.Control) {
	a := app.New(db, app.Config{Logger: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))})
	a.Runtime.StartTimeout = services.Patience(time.Minute)
	require.NoError(t, a.Migrate(t.Context()))
	return a.Base, a.Queue("imports", workers, append(options, app.FairBy(by))...), a.Control
}

func onEachDatabase(t *testing.T, test func(*testing.T, *tenants)) {
	onEachDatabaseIn(t, sqltest.ExtendedOnMySQL, test)
}

// onEachDatabaseIn is like onEachDatabase, with other tiers for the databases.
func onEachDatabaseIn(t *testing.T, tiers services.Tiers, test func(*testing.T, *tenants)) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			t.Parallel()
			url := sqltest.NewDatabase(t, kind)
			closeLater := func(db interface{ Close() error }, err error) {
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
			}
			test(t, &tenants{t: t, open: func(workers int, by control.By, options ...app.Option) (*app.Base, settle.Publisher, *control.Control) {
				switch kind {
				case sqltest.SQLite:
					db, err := sqlite.Open(url, sqlite.Options{BusyTimeout: time.Minute})
					closeLater(db, err)
					return fairApp(t, db, workers, by, options)
				case sqltest.Postgres:
					db, err := postgres.Open(url, postgres.Options{})
					closeLater(db, err)
					return fairApp(t, db, workers, by, options)
				}
				db, err := mysql.Open(url, mysql.Options{})
				closeLater(db, err)
				return fairApp(t, db, workers, by, options)
			}})
		})
	}
}

// enqueue enqueues n jobs that have the tenant as their key and in a header.
func (x *tenants) enqueue(to settle.Publisher, tenant string, n int, options ...job.Option) {
	jobs := make([]tenantJob, n)
	for i := range jobs {
		jobs[i] = tenantJob{tenant, i}
	}
	_, err := importJob.EnqueueMany(x.t.Context(), to, jobs, append(options, job.Key(tenant), job.Header("tenant", tenant))...)
	require.NoError(x.t, err)
}

// run runs an app whose jobs take some time.
func (x *tenants) run(a *app.Base, takes time.Duration) {
	importJob.Work(a.Router, func(_ context.Context, j tenantJob, _ *settle.Delivery) error {
		x.mu.Lock()
		x.started = append(x.started, j)
		x.mu.Unlock()
		time.Sleep(takes)
		return nil
	})
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(x.t, a.Run(x.t.Context())) })
	x.t.Cleanup(running.Wait)
}

// await returns the started jobs once they satisfy done.
func (x *tenants) await(done func([]tenantJob) bool) (started []tenantJob) {
	require.Eventually(x.t, func() bool {
		x.mu.Lock()
		defer x.mu.Unlock()
		started = slices.Clone(x.started)
		return done(started)
	}, services.Patience(2*time.Minute), 10*time.Millisecond)
	return started
}

func atLeast(n int) func([]tenantJob) bool {
	return func(started []tenantJob) bool { return len(started) >= n }
}

func numbersOf(tenant string, jobs []tenantJob) (numbers []int) {
	for _, j := range jobs {
		if j.Tenant == tenant {
			numbers = append(numbers, j.Number)
		}
	}
	return numbers
}

func TestFairQueue_LetsBacklogsTakeTurnsInTheirOrder(t *testing.T) {
	t.Parallel()
	for _, by := range []control.By{control.ByKey, control.ByHeader("tenant")} {
		t.Run(string(by), func(t *testing.T) {
			onEachDatabase(t, func(t *testing.T, x *tenants) {
				a, queue, _ := x.open(1, by)
				busy := []string{"a", "b", "c", "d"}
				for _, tenant := range busy {
					x.enqueue(queue, tenant, 100)
				}
				x.enqueue(queue, "quiet", 1)
				x.enqueue(queue, "tomorrow", 1, job.Delay(24*time.Hour))
				x.enqueue(queue, "urgent", 6, job.Priority(1))
				x.enqueue(queue, "unimportant", 1, job.Priority(-1))
				x.run(a, 0)

				started := x.await(atLeast(87))[:87]
				assert.Len(t, numbersOf("urgent", started[:6]), 6)
				assert.Len(t, numbersOf("quiet", started[:12]), 1)
				assert.Empty(t, append(numbersOf("tomorrow", started), numbersOf("unimportant", started)...))
				for _, tenant := range busy {
					numbers := numbersOf(tenant, started)
					assert.GreaterOrEqual(t, len(numbers), 10, "%s gets half of an equal share", tenant)
					for i, number := range numbers {
						assert.Equal(t, i, number, tenant)
					}
				}
			})
		})
	}
}

// The backlog lasts at least half a minute, and longer on a slow machine.
func TestFairQueue_StartsALateTenantBeforeTheBacklogEnds(t *testing.T) {
	t.Parallel()
	onEachDatabase(t, func(t *testing.T, x *tenants) {
		a, queue, _ := x.open(2, control.ByKey)
		const backlog = 600
		x.enqueue(queue, "import", backlog)
		x.run(a, 100*time.Millisecond)
		x.await(atLeast(4))
		x.enqueue(queue, "quiet", 1)
		started := x.await(func(started []tenantJob) bool { return numbersOf("quiet", started) != nil })
		assert.Less(t, len(started), backlog)
	})
}

func TestFairQueue_RunsEachJobOnceInSeveralProcessesWithALimit(t *testing.T) {
	t.Parallel()
	onEachDatabaseIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, x *tenants) {
		const tenants, each = 6, 60
		var apps []*app.Base
		for i := range 3 {
			a, queue, limits := x.open(4, control.ByKey)
			apps = append(apps, a)
			if i > 0 {
				continue
			}
			require.NoError(t, limits.SetLimit(t.Context(), control.NameOf(queue.(settle.Source)), control.Limit{By: control.ByKey, Concurrency: 8}))
			for tenant := range tenants {
				x.enqueue(queue, fmt.Sprint(tenant), each)
			}
		}
		for _, a := range apps {
			x.run(a, time.Millisecond)
		}
		started := x.await(atLeast(tenants * each))
		for tenant := range tenants {
			numbers := numbersOf(fmt.Sprint(tenant), started)
			assert.Len(t, slices.Compact(slices.Sorted(slices.Values(numbers))), each)
			assert.NotEmpty(t, numbersOf(fmt.Sprint(tenant), started[:len(started)*2/3]), "tenant %d waited for the others", tenant)
		}
	})
}
