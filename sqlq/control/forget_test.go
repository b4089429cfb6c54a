package control

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestForget_LetsAQueueStartAgain(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fleet) {
		ctx := t.Context()
		limit := Limit{Concurrency: 2}
		f.limit(limit)
		for _, place := range []settle.Place{{Broker: "rabbitmq", Queue: "acme"}, {Broker: "postgres", Schema: "shop", Queue: "jobs/acme"}} {
			name := place.ControlName()
			f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
				return rt.Handle(&placed{f.queue, place}, ack, settle.Options{Attention: settle.Attention{Disabled: true}})
			}).stop()
			require.NoError(t, f.ctl.SetDefaultLimit(ctx, name, limit))
			require.NoError(t, f.ctl.Pause(ctx, name))

			require.NoError(t, f.ctl.Forget(ctx, name))
			require.NoError(t, f.ctl.Forget(ctx, name))
			all, err := f.ctl.Queues(ctx)
			require.NoError(t, err)
			require.Len(t, all, 1)
			assert.Equal(t, []Limit{limit}, all[0].Limits, "another queue")
			assert.Zero(t, f.rowsOf(sourcesParent)+f.rowsOf(exemptParent))

			require.NoError(t, f.ctl.SetDefaultLimit(ctx, name, limit))
			q, err := f.ctl.Queue(ctx, name)
			require.NoError(t, err)
			assert.Equal(t, []Limit{limit}, q.Limits)
			require.NoError(t, f.ctl.Forget(ctx, name))
		}
	})
}

func TestAttention_RemovedQueueOfAKilledWorker(t *testing.T) {
	t.Parallel()
	onFakeClock(t, "sqlite", func(t *testing.T, f *fleet) {
		consumed := engine.NewQueue(f.db.Database(), sqlq.Jobs("jobs", "acme"))
		purged := engine.NewQueue(f.db.Database(), sqlq.Jobs("jobs", "other"))
		require.NoError(t, consumed.CreateTable(t.Context()))
		db := f.open(f.url)
		faulty := &faultyDB{DB: db.Database().DB}
		db.Database().DB = faulty
		keep := sqlq.Retention{KeepProcessed: time.Hour}
		f.run(New(db, Options{Logger: silent}), func(rt *settle.Runtime) *settle.Subscription {
			rt.Add(consumed.Retention(keep))
			rt.Add(purged.Retention(keep))
			return rt.Handle(consumed, ack, settle.JobOptions(1, "acme.dead"))
		})
		f.advance(15 * time.Second)
		faulty.reject.Store(true)
		f.advance(time.Minute)

		empty := FleetOptions{Depths: map[string]settle.Depth{"jobs/acme": {Ready: new(0)}}}
		items := f.overview(empty).Attention
		require.Len(t, items, 1)
		assert.Equal(t, purged.Retention(keep).Name(), items[0].Name, "no queue's item covers this service")

		assert.Contains(t, kinds(f.overview(FleetOptions{})), symptom.NoWorkers)
		require.NoError(t, f.ctl.Forget(t.Context(), "jobs/acme"))
		assert.NotContains(t, kinds(f.overview(FleetOptions{})), symptom.NoWorkers)
	})
}
