package integration_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestPolledDepth_ReusesTheLayout(t *testing.T) {
	onEachServer(t, func(t *testing.T, db *engine.Database, _ *appDB) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		sqltest.Publish(t, q, "a")
		counter := sqltest.Count(db)
		polling, _ := countcache.Allow(t.Context())
		queries := func(ctx context.Context) int64 {
			depth, err := q.Depth(ctx, "main.dead")
			require.NoError(t, err)
			require.Equal(t, []int{1, 0}, []int{*depth.Ready, *depth.Dead})
			return counter.Calls.Swap(0)
		}
		alone := queries(t.Context())
		time.Sleep(time.Minute)
		full := queries(polling)
		assert.Less(t, queries(polling), full)
		assert.Equal(t, alone, queries(t.Context()), "other callers")
		time.Sleep(time.Minute)
		assert.Equal(t, full, queries(polling), "the layout expires")

		sqltest.Exec(t, db, "ALTER TABLE jobs DROP COLUMN processed_at")
		_, err := q.Depth(polling, "")
		assert.ErrorContains(t, err, "call Migrate", "after an error, the layout is loaded again")
	})
}

// The database's clock is real, so a sample stays recent while the fake clock advances.
func TestPolledDepth_UsesTheSampleOfAnotherProcess(t *testing.T) {
	for name, form := range map[string]sqlq.Form{"lease": sqlq.Lease{}, "advisory lock": sqlq.AdvisoryLock{}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := open(t, sqltest.SQLite)
				q := sqltest.Create(t, db, sqltest.In(sqlq.Standard("jobs", "main"), form))
				ctl := control.New(q, control.Options{})
				require.NoError(t, ctl.CreateTable(t.Context()))
				require.NoError(t, ctl.Pause(t.Context(), control.NameOf(q)))
				start := func() (sub *settle.Subscription) {
					sqltest.Serve(t, func(rt *settle.Runtime) {
						rt.Control = control.New(q, control.Options{})
						sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.JobOptions(1, "main.dead"))
					})
					return sub
				}
				depth := func(sub *settle.Subscription, maxAge time.Duration) settle.Depth {
					d, err := sub.RecentDepth(t.Context(), maxAge)
					require.NoError(t, err)
					d.Age = nil // it grows
					return d.Depth
				}
				require.NoError(t, q.Publish(t.Context(), settle.Message{}, settle.Message{}, settle.Message{Delay: time.Hour}))
				first := start()
				time.Sleep(15 * time.Second)
				sampled := depth(first, 0)
				second := start()
				time.Sleep(time.Second)
				sqltest.Publish(t, q, "later")
				current := depth(first, 0)
				require.NotEqual(t, sampled, current)

				assert.Equal(t, sampled, depth(second, time.Hour))
				assert.Equal(t, current, depth(second, time.Nanosecond), "the sample is too old")
				assert.Equal(t, current, depth(first, time.Hour), "the sample is its own")
			})
		})
	}
}
