package app_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
)

const keptIndefinitely = "finished jobs are kept indefinitely"

func TestConsume_WarnsThatTheAppsTableIsNotPurged(t *testing.T) {
	t.Parallel()
	a, log := migrated(t, openSQLite(t), app.Config{TablePrefix: "shop_", KeepCompleted: time.Hour})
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
