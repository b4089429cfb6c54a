package manyqueues

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleotel"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// scrapeDepths returns settle.depth by queue and state, as in "jobs/q1 delayed".
func scrapeDepths(t *testing.T, metrics *sdkmetric.ManualReader) map[string]int64 {
	var collected metricdata.ResourceMetrics
	require.NoError(t, metrics.Collect(t.Context(), &collected))
	depths := make(map[string]int64)
	for _, scope := range collected.ScopeMetrics {
		for _, m := range scope.Metrics {
			if m.Name != "settle.depth" {
				continue
			}
			for _, point := range m.Data.(metricdata.Gauge[int64]).DataPoints {
				queue, _ := point.Attributes.Value("messaging.destination.name")
				state, _ := point.Attributes.Value("settle.state")
				depths[queue.AsString()+" "+state.AsString()] = point.Value
			}
		}
	}
	return depths
}

func TestScrape_HasEveryQueueOnADistantServer(t *testing.T) {
	const queues = 20
	onDistantServer(t, sqltest.Postgres, 70*time.Millisecond, func(t *testing.T, db *engine.Database, _ func() int) {
		metrics := sdkmetric.NewManualReader()
		telemetry, err := settleotel.New(settleotel.Config{MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(metrics))})
		require.NoError(t, err)
		a := newTenantApp(t, db, queues, app.Config{Telemetry: telemetry})
		for i := range queues { // the queues differ in their priorities, and so in their queries
			for priority := range i % 4 {
				require.NoError(t, a.EnqueueOnly(fmt.Sprint("q", i)).Publish(t.Context(), settle.Message{Delay: time.Hour, Priority: priority}))
				require.NoError(t, a.EnqueueOnly(fmt.Sprint("q", i, ".dead")).Publish(t.Context(), settle.Message{}))
			}
		}
		runUntilReady(t, a)
		want := make(map[string]int64)
		for i := range int64(queues) {
			for state, n := range map[string]int64{"ready": 0, "in_work": 0, "delayed": i % 4, "dead": i % 4} {
				want[fmt.Sprint("jobs/q", i, " ", state)] = n
			}
		}
		for scrape := range 3 {
			time.Sleep(15 * time.Second)
			got := scrapeDepths(t, metrics)
			assert.True(t, maps.Equal(want, got), "scrape %d: %v", scrape, got)
		}
	})
}

// searchCost returns the statements of the UI's searches for row ids, message IDs and an unknown id.
func searchCost(t *testing.T, kind string, queues int) (statements int) {
	onDistantServer(t, kind, time.Millisecond, func(t *testing.T, db *engine.Database, take func() int) {
		a := newTenantApp(t, db, queues, app.Config{})
		for i := range queues {
			require.NoError(t, a.EnqueueOnly(fmt.Sprint("q", i)).Publish(t.Context(), settle.Message{ID: fmt.Sprint("order-", i), Body: fmt.Append(nil, "body-", i, "-")}))
		}
		require.NoError(t, a.EnqueueOnly("q1.dead").Publish(t.Context(), settle.Message{ID: "failed", Body: []byte("body-dead")}))
		require.NoError(t, a.Queue("mark_dead", 1).Publish(t.Context(), settle.Message{ID: "marked", Body: []byte("body-marked")}))
		take()
		for id, want := range map[string]string{"marked": "body-marked", "2": "body-1-", "order-2": "body-2-", "failed": "body-dead", "unknown": ""} {
			page := httptest.NewRecorder()
			uitest.Local(a.UI()).ServeHTTP(page, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "http://localhost/?view=search&id="+id, nil))
			require.Equal(t, http.StatusOK, page.Code)
			assert.Contains(t, page.Body.String(), want)
			assert.NotContains(t, page.Body.String(), "body-0-")
		}
		statements = take()
	})
	t.Logf("%d queues: %d statements", queues, statements)
	return statements
}

func TestSearch_ByIDDoesNotGrowWithQueues(t *testing.T) {
	const more = 60
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			assert.Less(t, searchCost(t, kind, 3+more), searchCost(t, kind, 3)+more, "only the number of connections varies")
		})
	}
}

func TestRunOnStart_OfManyQueuesRunsEachJobOnce(t *testing.T) {
	const queues, each = 3, 8
	tick := job.Define[int]("tick")
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			onDistantServer(t, kind, time.Millisecond, func(t *testing.T, db *engine.Database, _ func() int) {
				var runs [queues * each]atomic.Int64
				var total atomic.Int64
				start := func() {
					a := newTenantApp(t, db, queues, app.Config{})
					tick.Work(a.Router, func(_ context.Context, n int, _ *settle.Delivery) error {
						runs[n].Add(1)
						total.Add(1)
						return nil
					})
					var to *engine.Queue
					for n := range runs {
						if n%each == 0 {
							to = a.EnqueueOnly(fmt.Sprint("q", n/each))
						}
						require.NoError(t, a.Scheduler.Add(schedule.Entry{
							Name: fmt.Sprint("tick", n), When: schedule.Cron("0 7 1 6 *", "UTC"), RunOnStart: true,
							To: to, Message: tick.Periodic(func(time.Time) int { return n }),
						}))
					}
					runUntilReady(t, a)
				}
				start()
				require.Eventually(t, func() bool { return total.Load() == queues*each }, time.Minute, 100*time.Millisecond)
				start() // a second replica of the same deployment
				time.Sleep(2 * time.Second)
				for n := range runs {
					assert.EqualValues(t, 1, runs[n].Load(), "schedule %d", n)
				}
			})
		})
	}
}

func TestScrape_LacksOnlyTheQueueWithAnUnreadableRow(t *testing.T) {
	onDistantServer(t, sqltest.SQLite, time.Millisecond, func(t *testing.T, db *engine.Database, _ func() int) {
		a := newTenantApp(t, db, 0, app.Config{})
		names := []string{"a", "b", "broken"}
		for _, name := range names {
			require.NoError(t, a.EnqueueOnly(name).Publish(t.Context(), settle.Message{}))
		}
		sqltest.Exec(t, db, "UPDATE jobs SET created_at = 2000000000000000.5 WHERE queue = 'broken'") // not an integer
		polling, _ := countcache.Allow(t.Context())
		var readers sync.WaitGroup
		for _, name := range names {
			readers.Go(func() {
				_, err := a.EnqueueOnly(name).Depth(polling, "")
				assert.Equal(t, name == "broken", err != nil, "%s: %v", name, err)
			})
		}
		readers.Wait()
	})
}
