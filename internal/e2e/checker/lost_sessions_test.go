package checker

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// This file has the scenario in which one job loses its session or lease whenever it runs.

const (
	// interruptions is more than the crashes that dead-letter a job.
	interruptions = 8
	// pulsarPartitions are unloaded one after the other, as a broker does to shed load.
	pulsarPartitions = 12
)

func TestApp_SurvivesLostSessions(t *testing.T) {
	services.Extended(t)
	onEachBackend(t, func(t *testing.T, w *workload) {
		w.deployApps(false)
		times := interruptions
		if w.Config.has(onPulsar) {
			times = pulsarPartitions
		}
		w.interruptJob(times)
		if !w.Config.has(onQuorum, onClassic, onKafka, onPulsar) {
			// A worker learns of the UPDATE only at its next renewal. Until then it trusts its lease, and
			// would take a row that its successor has finished for a cancelled one.
			w.awaitRecovery(func() bool { return w.count(history.Start)-w.count(history.Return) <= 1 })
		}
		w.openGate(handlerGate)
		w.awaitRecovery(w.recovered)
		w.finish()
		w.check()
		assert.Zero(t, w.count(history.Dead))
	})
}

func TestApp_DeadLettersAJobThatAlwaysLosesItsSession(t *testing.T) {
	services.TestAll(t)
	onEachBackend(t, func(t *testing.T, w *workload) {
		w.openGate(migrationGate)
		w.spawn(false)
		w.awaitReady()
		const enough = 80 // a broker may duplicate the job
		runs := w.interruptJob(enough)
		assert.GreaterOrEqual(t, runs, 25)
		require.Less(t, runs, enough, "the job was not dead-lettered")
		w.awaitRecovery(func() bool {
			w.awaitRounds(2)
			w.listDead(false)
			return w.count(history.Dead) > 0
		})
		at := slices.IndexFunc(w.history.Events, func(e history.Event) bool { return e.Kind == history.Dead })
		assert.Contains(t, w.history.Events[at].Note, "the session or lease was lost")
	})
}

func onEachBackend(t *testing.T, test func(*testing.T, *workload)) {
	for _, backend := range dimensions[0] {
		t.Run(backendNames[backend], func(t *testing.T) {
			t.Parallel()
			c := appOn(backend, noLimit)
			if backend == onClassic {
				c = append(c, useExisting)
			}
			w := newWorkload(newCluster(t, c, usualServers[backend], rand.New(rand.NewPCG(fixedSeed, 0))))
			defer func() {
				if t.Failed() {
					t.Logf("all events: %s", keepEvents(t, w.history))
				}
			}()
			if backend == onPulsar {
				w.partitionTopic()
			}
			test(t, w)
		})
	}
}

func (cl *cluster) partitionTopic() {
	_, err := services.CallPulsar(cl.t, cl.server, http.MethodPut, "persistent/"+cl.Name+"/partitions", pulsarPartitions)
	require.NoError(cl.t, err)
	cl.t.Cleanup(func() { cl.pulsarAdmin(http.MethodDelete, cl.Name+"/partitions?force=true") })
}

// interruptJob publishes a job that waits for handlerGate, and interrupts that many of its runs. It
// returns their number, which is lower if the job is dead-lettered.
func (w *workload) interruptJob(times int) int {
	w.publishHeld(1)
	deadLettered := func(e history.Event) bool { return e.Kind == history.Settled && e.Outcome == history.DeadLetter }
	ended := func() bool { return slices.ContainsFunc(w.history.Events, deadLettered) }
	starts := 0
	for n := 0; ; n++ {
		w.awaitRecovery(func() bool { return w.count(history.Start) > starts || ended() })
		if n == times || ended() {
			return n
		}
		starts = w.count(history.Start)
		w.interrupt(n)
	}
}

// interrupt takes all running jobs from their workers. A lease would outlast a cut, so it expires instead.
func (w *workload) interrupt(n int) {
	if w.Config.has(onQuorum, onClassic, onKafka) {
		w.cut()
		return
	}
	w.record(history.Cut, 0)
	if w.Config.has(onPulsar) {
		w.disconnected = true
		w.pulsarAdmin(http.MethodPut, fmt.Sprintf("%s-partition-%d/unload", w.Name, n%pulsarPartitions))
	} else {
		sqltest.Exec(w.t, w.db.Database(), "UPDATE jobs SET locked_until = created_at WHERE queue = '"+w.Name+"'")
	}
	w.record(history.Heal, 0)
}
