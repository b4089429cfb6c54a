package app_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const keptIndefinitely = "finished jobs are kept indefinitely"

func TestConsume_WarnsThatTheAppsTableIsNotPurged(t *testing.T) {
	t.Parallel()
	a, log := migrated(t, openSQLite(t), app.Config{TablePrefix: "shop_"})
	a.Consume(a.EnqueueOnly("events"), 1, ack)
	a.Runtime.Handle(a.EnqueueOnly("direct"), ack, settle.JobOptions(1, "direct.dead"))
	a.Queue("emails", 1)
	a.Queue("audit", 1, app.KeepCompleted(app.Forever))
	a.Consume(new(settlemem.Broker).Queue("shop_jobs/memory"), 1, ack)
	purged := a.EnqueueOnly("purged")
	a.Consume(purged, 1, ack)
	a.Runtime.Add(purged.Retention(sqlq.Retention{KeepProcessed: time.Hour}))
	stop := start(t, a.Run)
	awaitReady(t, a.Runtime)
	require.NoError(t, a.Consume(a.EnqueueOnly("late"), 1, ack).WaitOpen(bounded(t)))
	log.await(t, `group \"late\"" hint`)
	stop()

	warnings := log.with(keptIndefinitely)
	require.Len(t, warnings, 3)
	for i, name := range []string{"events", "direct", "late"} {
		assert.Contains(t, warnings[i], name)
	}
	assert.Len(t, a.Runtime.Services(), 4, "the scheduler, the batches, and the retention of emails and purged")
}

func TestConsume_DoesNotWarnIfJobsAreKeptOnPurpose(t *testing.T) {
	t.Parallel()
	a, log := migrated(t, openSQLite(t), app.Config{KeepCompleted: app.Forever})
	a.Consume(a.EnqueueOnly("events"), 1, ack)
	stop := start(t, a.Run)
	log.await(t, "queue settings")
	stop()
	assert.Empty(t, log.with(keptIndefinitely))
}

func TestConsume_AppliesAnExplicitRetention(t *testing.T) {
	const age = 2 * time.Minute
	type sqliteApp = *app.App[*sqlite.Queue]
	keepAYear := func(a sqliteApp) {
		a.Runtime.Add(a.EnqueueOnly("events").Retention(sqlq.Retention{KeepProcessed: 365 * 24 * time.Hour}))
	}
	for name, c := range map[string]struct {
		config     app.Config
		options    []app.Option
		before     func(sqliteApp)                       // runs after Consume and before Run
		during     func(sqliteApp, *settle.Subscription) // runs when the jobs have finished
		left       string
		retentions int
	}{
		"defaults":              {left: "events events.dead"},
		"Config.KeepCompleted":  {config: app.Config{KeepCompleted: age}, retentions: 1, left: "events.dead"},
		"Config.KeepDead":       {config: app.Config{KeepDead: age}, retentions: 1, left: "events"},
		"options":               {options: []app.Option{app.KeepCompleted(age), app.KeepDead(age)}, retentions: 1},
		"option against Config": {config: app.Config{KeepCompleted: age}, options: []app.Option{app.KeepCompleted(app.Forever)}, left: "events events.dead"},
		"own Retention":         {config: app.Config{KeepCompleted: age, KeepDead: age}, retentions: 1, before: keepAYear, left: "events events.dead"},
		"later Retention": {
			config: app.Config{KeepCompleted: age}, left: "events events.dead",
			retentions: 1, during: func(a sqliteApp, _ *settle.Subscription) { keepAYear(a) },
		},
		"removed subscription": {
			config: app.Config{KeepCompleted: age}, left: "events events.dead",
			during: func(_ sqliteApp, sub *settle.Subscription) { assert.NoError(t, sub.Remove(context.Background())) },
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := openSQLite(t)
				a, _ := migrated(t, db, c.config)
				events := a.EnqueueOnly("events")
				require.NoError(t, events.Publish(t.Context(), settle.Message{Body: []byte("good")}, settle.Message{Body: []byte("bad")}))
				sub := a.Consume(events, 1, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if string(d.Body) == "bad" {
						return settle.DeadLetter(assert.AnError)
					}
					return settle.Ack()
				}, c.options...)
				if c.before != nil {
					c.before(a)
				}
				defer start(t, a.Run)()
				time.Sleep(5 * time.Second)
				require.NoError(t, a.Runtime.Ready())
				if c.during != nil {
					c.during(a, sub)
				}
				time.Sleep(2 * age)
				assert.Equal(t, c.left, sqltest.One[string](t, db.Database(), "SELECT coalesce(group_concat(queue, ' ' ORDER BY queue), '') FROM jobs"))
				assert.NoError(t, a.Runtime.Ready())
				assert.Len(t, a.Runtime.Services(), 2+c.retentions, "the scheduler, the batches and the retentions")
			})
		})
	}
}

func TestConsume_RejectsARetentionThatCannotApply(t *testing.T) {
	t.Parallel()
	a, _ := migrated(t, openSQLite(t), app.Config{})
	events := a.EnqueueOnly("events")
	a.Consume(events, 1, ack, app.KeepCompleted(time.Hour))
	a.Runtime.Add(events.Retention(sqlq.Retention{KeepProcessed: 2 * time.Hour}))
	assert.ErrorContains(t, startError(t, a.Base), "the queue has another retention")

	elsewhere, _ := migrated(t, openSQLite(t), app.Config{})
	elsewhere.Consume(events, 1, ack, app.KeepCompleted(time.Hour))
	assert.ErrorContains(t, startError(t, elsewhere.Base), "only to the queues of the app's table")
}
