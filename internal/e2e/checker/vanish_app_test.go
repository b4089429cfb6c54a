package checker

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// This file has the scenarios in which the host of an app with its default lease vanishes at a chosen moment.

// On PostgreSQL, a claim is one round trip, so it leaves leases and no transaction.
func TestApp_SurvivesHostLostInClaim(t *testing.T) {
	services.Extended(t)
	onEachServer(t, nil, func(t *testing.T, w *workload) {
		// The survivor has no free worker, so the next process claims from the backlog.
		running := w.workers()
		w.publishHeld(running)
		w.awaitRecovery(func() bool { return len(w.history.Running()) == running })
		w.publishSimple(backlog)
		line := faults.Proxy(t, w.DatabaseURL)
		line.VanishAtReply(claimedJob)
		lost := w.spawnBehind(line, false)
		w.awaitRecovery(line.Vanished)
		vanished := time.Now()

		// One job needs an ack while the claim has its locks, and the others need renewals.
		w.openGate(gateOf(1))
		w.replaceLostHost(lost)
		w.awaitRecovery(func() bool {
			return !slices.ContainsFunc(w.history.Pending(), func(id int) bool { return id > running })
		})
		w.awaitTime(vanished.Add(appLease))
		w.openGate(handlerGate)
		w.awaitRecovery(w.recovered)
		w.finish()
		w.check()

		starts := map[int]int{}
		for _, e := range w.history.Events {
			assert.False(t, e.Interrupted, "a handler was cancelled: %v", e)
			if e.Kind == history.Start {
				starts[e.ID]++
			}
		}
		for id := 1; id <= w.published; id++ {
			assert.Equal(t, 1, starts[id], "the runs of message %d", id)
		}
	})
}

func TestApp_SurvivesHostLostInSchedule(t *testing.T) {
	services.Extended(t)
	onEachServer(t, config{regularSchedule}, func(t *testing.T, w *workload) {
		defer w.consumeSecond(w.db.queue(w.secondTable()))()
		w.awaitRecovery(func() bool { return w.count(history.ScheduledRan) > 0 })
		lost := w.processes[0]
		if w.Config.has(onPostgres) { // the request has only the name of a prepared statement
			lost.line.VanishAtReply(`UPDATE 1\x00` + stillInTransaction)
		} else {
			lost.line.VanishAfter("SET `last_at`")
		}
		w.awaitRecovery(lost.line.Vanished)
		vanished := time.Now()

		w.replaceLostHost(lost)
		ranSince := func(e history.Event) bool { return e.Kind == history.ScheduledRan && e.Instant.After(vanished) }
		w.awaitRecovery(func() bool { return slices.ContainsFunc(w.history.Events, ranSince) })
		runs := w.count(history.ScheduledRan)
		w.awaitRecovery(func() bool { return w.count(history.ScheduledRan) >= runs+2 })
		w.finish()
		w.check()

		ran := map[int64]bool{}
		for _, e := range w.history.Events {
			if e.Kind == history.ScheduledRan {
				assert.False(t, ran[e.Instant.UnixNano()], "an instant ran again: %v", e)
				ran[e.Instant.UnixNano()] = true
			}
		}
	})
}

// onEachServer calls test with one running app on each database server.
func onEachServer(t *testing.T, more config, test func(*testing.T, *workload)) {
	for _, backend := range servers {
		t.Run(backendNames[backend], func(t *testing.T) {
			t.Parallel()
			c := slices.Concat(appOn(backend, noLimit, defaultTimes, lostHosts), more)
			// With equal priorities, a claim passes the rows of the running jobs.
			c = slices.DeleteFunc(c, func(f feature) bool { return f == priorities })
			w := newLoggedWorkload(t, c, rand.New(rand.NewPCG(fixedSeed, 0)))
			w.openGate(migrationGate)
			w.spawn(false)
			w.awaitReady()
			w.awaitRecovery(func() bool { return !w.history.LacksRunAtStart() })
			test(t, w)
		})
	}
}
