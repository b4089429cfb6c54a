package checker

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
)

// This file has the runs whose database is slow for longer than a lease. Their leases have the default
// length, so that a loaded machine adds little to the time that the proxy takes.

const (
	// coveredDelay is the time that a statement may take without a repeated job or a cancelled handler.
	coveredDelay = 2 * time.Second
	// slowFor exceeds a lease, so that a failed ack or renewal has time to repeat a job.
	slowFor = 50 * time.Second
	// slowWhileHeld is the part of slowFor in which the held jobs run. It is below their time limit.
	slowWhileHeld = 40 * time.Second
	// slowBacklog keeps one queue of two apps busy while their database is slow.
	slowBacklog = 6 * backlog
	// defaultPools is the number of connections in the default pools of two workers.
	defaultPools = 2 * 16
)

var (
	slowStatements = faults.Slowness{Delay: coveredDelay, SessionSetUp: true}
	// fixedCapacity takes coveredDelay for a statement if all connections are busy.
	fixedCapacity = faults.Slowness{PerSecond: defaultPools / int(coveredDelay/time.Second)}
)

func TestApp_SurvivesSlowDatabase(t *testing.T) {
	services.Extended(t)
	for _, backend := range servers {
		t.Run(backendNames[backend], func(t *testing.T) {
			t.Parallel()
			c := appOn(backend, noLimit, defaultTimes, slowDatabase)
			if backend == onPostgres {
				c = append(c, inProduction)
			}
			checkApps(t, c, usualServers[backend], slowUnderBacklog(slowStatements))
		})
	}
}

func TestApp_SurvivesOverloadedDatabase(t *testing.T) {
	services.Extended(t)
	for _, backend := range servers {
		t.Run(backendNames[backend], func(t *testing.T) {
			t.Parallel()
			c := appOn(backend, noLimit, defaultTimes, slowDatabase)
			checkApps(t, c, usualServers[backend], slowUnderBacklog(fixedCapacity))
		})
	}
}

// busyQueues are the further queues of an app with slowDatabase. They compete for its pool, and their
// jobs are not recorded.
var busyQueues = []string{"busy-1", "busy-2"}

func (s setup) busyTable(queue string) sqlq.Table {
	t := s.table()
	t.GroupValue = queue
	return t
}

// slowUnderBacklog slows the database down, and fills the queues of the apps.
func slowUnderBacklog(s faults.Slowness) fault {
	return func(w *workload) func() {
		return w.beSlow(s, func() {
			w.publishSimple(slowBacklog)
			for _, queue := range busyQueues {
				require.NoError(w.t, w.db.queue(w.busyTable(queue)).Publish(w.t.Context(), make([]settle.Message, slowBacklog)...))
			}
		})
	}
}

// beSlow slows the database down and calls during. It returns when the held jobs should finish.
func (w *workload) beSlow(s faults.Slowness, during func()) (end func()) {
	if w.Config.has(onMySQL, onMariaDB) && w.Config.has(handleTx) { // a renewal takes five statements, and may take 4 s
		s.Delay = s.Delay * 2 / 5
		s.PerSecond = s.PerSecond * 5 / 2
	}
	w.journal.Record(history.Event{Kind: history.Slow, Delay: coveredDelay})
	w.slowLine.Slow(s)
	began := time.Now()
	during()
	w.awaitTime(began.Add(slowWhileHeld))
	return func() {
		w.awaitTime(began.Add(slowFor))
		w.slowLine.Restore()
		w.record(history.Fast, 0)
		load := w.slowLine.Load()
		w.t.Logf("the load during %+v: %+v", s, load)
		require.Positive(w.t, load.Statements, "the proxy cannot slow down connections with TLS or compression")
	}
}

// awaitTime lets a fault last until a time.
func (cl *cluster) awaitTime(end time.Time) {
	cl.await(func() bool { return time.Now().After(end) })
}

// slowRuns returns a random configuration with a lease for each database server. The fixed seed has
// none, and leaves slowness to the apps.
func slowRuns(seed uint64) (configs []config) {
	if seed == fixedSeed {
		return nil
	}
	random := rand.New(rand.NewPCG(seed, 0))
	for _, backend := range servers {
		c := complete(nil, pair{{0, backend}, {1, lease}}, nil, random)
		configs = append(configs, append(c, defaultTimes, slowDatabase))
	}
	return configs
}

// outlastSlowness is the operation of slowRuns. If a worker is left for the other jobs, one job runs
// during most of the slowness.
func (w *workload) outlastSlowness() {
	if w.Config.has(severalWorkers) {
		w.publishHeld(1)
		w.awaitRounds(5)
	}
	// Publish first, because a slow worker can lock a unique key or a job batch for longer than a publisher waits.
	w.publish(backlog, direct)
	end := w.beSlow(pick(w.random, slowStatements, slowStatements, fixedCapacity), func() {})
	w.openGate(handlerGate)
	end()
}
