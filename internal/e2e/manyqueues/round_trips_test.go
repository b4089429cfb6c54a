package manyqueues

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

const distant = 70 * time.Millisecond

var warmJob = job.Define[struct{}]("warm")

// onCurrentTables runs a test with an app on PostgreSQL that has not connected yet. trips returns its round trips.
func onCurrentTables(t *testing.T, roundTrip time.Duration, test func(t *testing.T, a *app.App[*engine.Queue], proxy *faults.Database, trips func() int)) {
	behindProxy(t, sqltest.Postgres, func(t *testing.T, proxy *faults.Database) {
		newTenantApp(t, openDistant(t, sqltest.Postgres, proxy.URL(), 0), 0, app.Config{})
		proxy.Sever()
		for proxy.Connections() > 0 { // the proxy drops them in real time
			runtime.Gosched()
		}
		before := proxy.RoundTrips()
		db := openDistant(t, sqltest.Postgres, proxy.URL(), roundTrip)
		a := app.New(&appDB{db: db}, app.Config{Logger: sqltest.Quiet, KeepDead: 30 * 24 * time.Hour})
		test(t, a, proxy, func() int { return int(proxy.RoundTrips() - before) })
		t.Logf("%d round trips, %d connections", proxy.RoundTrips()-before, proxy.Connections())
	})
}

func TestMigrate_ReadsCurrentTablesInFewRoundTrips(t *testing.T) {
	onCurrentTables(t, distant, func(t *testing.T, a *app.App[*engine.Queue], proxy *faults.Database, trips func() int) {
		require.NoError(t, a.Migrate(t.Context()))
		assert.LessOrEqual(t, trips(), 20)
		assert.Equal(t, 1, proxy.Connections())
	})
}

func TestStart_TakesFewRoundTripsAndConnections(t *testing.T) {
	onCurrentTables(t, distant, func(t *testing.T, a *app.App[*engine.Queue], proxy *faults.Database, trips func() int) {
		for i := range 20 {
			a.Queue(fmt.Sprint("q", i), 8)
		}
		took, _ := runUntilReady(t, a)
		assert.Less(t, took, 60*distant, "on the fake clock")
		assert.LessOrEqual(t, trips(), 100)
		assert.LessOrEqual(t, proxy.Connections(), 4)
	})
}

func TestStart_PublishesTheRunsOfAQueueTogether(t *testing.T) {
	const queues, entries = 20, 8
	onCurrentTables(t, 2*time.Millisecond, func(t *testing.T, a *app.App[*engine.Queue], _ *faults.Database, trips func() int) {
		var ran atomic.Int64
		warmJob.Work(a.Router, func(context.Context, struct{}, *settle.Delivery) error {
			ran.Add(1)
			return nil
		})
		for i := range queues {
			queue := a.Queue(fmt.Sprint("q", i), 8)
			for n := range entries {
				require.NoError(t, a.Scheduler.Add(schedule.Entry{Name: fmt.Sprint(i, "-", n), When: schedule.Cron("0 0 29 2 *", "UTC"), To: queue, Message: warmJob.Periodic(nil), RunOnStart: true}))
			}
		}
		runUntilReady(t, a)
		require.Eventually(t, func() bool { return ran.Load() >= queues*entries }, time.Minute, 10*time.Millisecond)
		assert.LessOrEqual(t, trips(), queues*50)
	})
}

// concurrently returns the statements of n concurrent calls.
func concurrently(n int, take func() int, call func(i int)) int {
	take()
	var calls sync.WaitGroup
	for i := range n {
		calls.Go(func() { call(i) })
	}
	calls.Wait()
	return take()
}

func TestFirstCalls_ShareOneReadOfTheCatalog(t *testing.T) {
	const callers = 40
	for _, kind := range kinds[:3] {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			onDistantServer(t, kind, 2*time.Millisecond, func(t *testing.T, db *engine.Database, take func() int) {
				table := sqltest.Create(t, db, sqlq.Jobs("jobs", "main")).Table()
				receipts, err := engine.NewQueue(db, table).Enqueue(t.Context(), settle.Message{Body: []byte("{}")})
				require.NoError(t, err)
				for name, call := range map[string]func(*engine.Queue) error{
					"Publish": func(q *engine.Queue) error { return q.Publish(t.Context(), settle.Message{Body: []byte("{}")}) },
					"Get": func(q *engine.Queue) error {
						_, err := q.Get(t.Context(), receipts[0].ID)
						return err
					},
				} {
					q := engine.NewQueue(db, table)
					first := concurrently(callers, take, func(int) { assert.NoError(t, call(q)) })
					later := concurrently(callers, take, func(int) { assert.NoError(t, call(q)) })
					assert.Less(t, first, later+callers, name)
				}
			})
		})
	}
}
