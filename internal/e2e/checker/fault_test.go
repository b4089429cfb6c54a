package checker

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file has the fault scenario. Two apps keep even their default lease and session timeout, and
// their handlers finish while the backend is unavailable or slow.

// fault makes the backend unavailable or slow. The function that it returns ends the fault.
type fault func(w *workload) (end func())

func TestApp_SurvivesOutage(t *testing.T) {
	services.Extended(t)
	for _, backend := range []feature{onPostgres, onMySQL, onMariaDB, onSQLite, onQuorum, onPulsar, onKafka} {
		t.Run(backendNames[backend], func(t *testing.T) {
			t.Parallel()
			f := refuseConnections
			if backend == onSQLite {
				f = lockDatabase
			}
			checkFault(t, backend, usualServers[backend], f)
		})
	}
}

func TestApp_SurvivesServerKill(t *testing.T) {
	services.TestAll(t)
	for backend, server := range map[feature]services.Service{
		onPostgres: services.PostgresFault, onMySQL: services.MySQLFault, onMariaDB: services.MariaDBFault,
		onQuorum: services.RabbitSoak, onPulsar: services.PulsarSoak, // the tests of their packages do not share the -fault servers
	} {
		t.Run(backendNames[backend], func(t *testing.T) {
			services.URL(t, server)
			faults.Exclusive(t, string(server))
			checkFault(t, backend, server, kill(server))
		})
	}
}

// outageLength is the length of a fault that does not end by itself.
const outageLength = 2 * time.Second

func refuseConnections(w *workload) func() {
	line := w.brokerLine
	if line == nil {
		line = w.databaseLine
	}
	line.Refuse()
	line.Sever()
	return func() {
		ctxtime.Sleep(w.t.Context(), outageLength)
		line.Restore()
	}
}

// lockDatabase holds the write lock of SQLite, as a backup or another program can.
func lockDatabase(w *workload) func() {
	locked := make(chan struct{})
	result := make(chan error, 1)
	go func() {
		result <- w.db.Database().Commit(w.t.Context(), func(tx engine.Execer) error {
			_, err := tx.Exec(w.t.Context(), "DELETE FROM effects")
			close(locked)
			ctxtime.Sleep(w.t.Context(), outageLength)
			return err
		})
	}()
	<-locked
	return func() { require.NoError(w.t, <-result) }
}

func kill(server services.Service) fault {
	return func(w *workload) func() {
		if w.Config.has(rabbitMQ...) { // a single node otherwise loses the queues that were just declared
			services.Ctl(w.t, server, "eval", "[dets:sync(Table) || Table <- dets:all()].")
		}
		w.t.Cleanup(func() { services.Start(w.t, server) })
		w.disconnected = true
		services.Kill(w.t, server)
		return func() { services.Start(w.t, server) }
	}
}

// heldJobs is the number of jobs that are running when the fault begins. It leaves workers free to
// claim them again.
const heldJobs = 2

// checkFault runs the scenario with a fault that the rules treat as an outage.
func checkFault(t *testing.T, backend feature, server services.Service, begin fault) {
	checkApps(t, appOn(backend, noLimit, defaultTimes), server, func(w *workload) func() {
		w.record(history.Cut, 0)
		end := begin(w)
		return func() {
			end()
			w.record(history.Heal, 0)
		}
	})
}

// checkApps runs the scenario with a fault that records its own events.
func checkApps(t *testing.T, c config, server services.Service, begin fault) {
	w := newWorkload(newCluster(t, c, server, rand.New(rand.NewPCG(fixedSeed, 0))))
	defer func() {
		if t.Failed() {
			t.Logf("all events: %s", keepEvents(t, w.history))
		}
	}()
	if c.enqueuesToJobs() {
		defer w.startRelay()()
	}
	w.deployApps(false)
	w.publishHeld(heldJobs)
	w.awaitRecovery(func() bool { return len(w.history.Running()) == heldJobs && !w.history.LacksRunAtStart() })
	w.awaitRounds(10)      // an ack that hangs for the length of a lease then outlasts it
	if c.has(brokers...) { // on a table, a claim whose reply is lost would delay the test by a lease
		w.publish(backlog, direct)
	}

	end := begin(w)
	w.openGate(handlerGate)
	if c.enqueuesToJobs() {
		w.enqueueInOutage()
	}
	w.awaitRecovery(func() bool {
		return !slices.ContainsFunc(w.history.Running(), func(id int) bool { return id <= heldJobs })
	})
	end()

	w.awaitRecovery(w.recovered)
	w.publish(backlog/3, direct)
	w.awaitRecovery(w.recovered)
	w.finish()
	w.check()
}

// recovered reports whether every message has ended, and a table has stored that.
func (w *workload) recovered() bool {
	if queue, ok := w.backend.source.(*engine.Queue); ok {
		if rows, err := queue.Len(w.t.Context()); err != nil || rows > 0 {
			return false // the test's own connections may be broken too
		}
	}
	w.awaitRounds(2)
	w.listDead(false)
	w.read()
	return len(w.history.Pending()) == 0
}

// awaitRecovery is like await, but also fails if the workers complete rounds and done stays false.
func (w *workload) awaitRecovery(done func() bool) {
	deadline := time.Now().Add(services.Patience(2 * time.Minute))
	w.await(func() bool {
		require.True(w.t, time.Now().Before(deadline), "timed out; these messages have not ended: %v", w.history.Pending())
		return done()
	})
}
