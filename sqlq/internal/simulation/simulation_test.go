package simulation

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
)

// fixedSeeds are the seeds that CI runs. A change to newScenario or addIdleChoices gives them other scenarios.
var fixedSeeds = []uint64{
	6,          // Lease, steps: a reset
	35,         // Lease, steps: the replies to claims are lost
	62,         // Lease, steps: silence, a cancellation and a shutdown
	392,        // Lease, steps: a stall that outlasts the lease
	54,         // Lease, HandleTx: a stall during a renewal
	120,        // Lease, HandleTx: a cancellation and a shutdown
	123,        // Lease, HandleTx: a rollback while the handler closes its connection
	25162,      // Lease, HandleTx: a stall that outlasts the lease, so two processes try to commit
	230,        // Statements.Renew: a renewal times out before its transaction begins
	1303,       // Statements.Renew: the same, with a cancellation
	53,         // Statements.Renew: the replies to renewals are lost
	2,          // RowLock: a stall and a shutdown
	71,         // RowLock, HandleTx: a cancellation and a shutdown
	91,         // RowLock, HandleTx: silence
	4098233197, // RowLock, HandleTx: a handler that has lost its lock accepts a cancellation
	81,         // AdvisoryLock: a cancellation and a reset
	28,         // AdvisoryLock, HandleTx: silence and a shutdown
	2768494199, // RowLock: the consumer stalls after it has accepted a cancellation
	33,         // AdvisoryLock, HandleTx: a cancellation and a shutdown
	24,         // Lease, HandleTx: a slow server and a cancellation
	45,         // Lease, steps: a server at its capacity, a cancellation and a shutdown
	3490172066, // Statements.Renew, HandleTx: a slow renewal on a connection that has prepared nothing
	38,         // RowLock: a cancellation that a slow server delays beyond the wait of Cancel
	31,         // AdvisoryLock, HandleTx: 2 s for each statement

	5000000028, // Lease, arrivals: a reset of idle consumers
	5000000056, // Lease, Notify, arrivals: lost replies to commits
	5000000061, // Lease, Notify, arrivals: a lost listener
	5000000069, // RowLock, Notify, arrivals: a stall of one process
	5000000087, // AdvisoryLock, Notify, arrivals between long jobs: lost notifications
}

// TestSimulation_KeepsPromises runs the fixed seeds. With SETTLE_SEED it runs that seed, and with
// SETTLE_EXPLORE it runs new seeds for that long.
func TestSimulation_KeepsPromises(t *testing.T) {
	services.URL(t, services.Postgres)
	if text := os.Getenv("SETTLE_SEED"); text != "" {
		seed, err := strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "SETTLE_SEED must be a positive integer")
		runSeed(t, seed)
		return
	}
	if text := os.Getenv("SETTLE_EXPLORE"); text != "" {
		length, err := time.ParseDuration(text)
		require.NoError(t, err, "SETTLE_EXPLORE must be a duration, such as 30m")
		for began := time.Now(); time.Since(began) < length; {
			runSeed(t, rand.Uint64N(8*firstIdleSeed))
		}
		return
	}
	for _, seed := range fixedSeeds {
		runSeed(t, seed)
	}
}

// TestSlowServer_CancelsNoWriteOfAStep runs a scenario whose steps each take longer than their first time limit.
func TestSlowServer_CancelsNoWriteOfAStep(t *testing.T) {
	services.Extended(t)
	s := newScenario(180764160)
	require.True(t, s.steps && s.fault.Kind == fakeclock.Slow, "the seed has another scenario: %v", s)
	db := newDatabase(t, s.form)
	fakeclock.Test(t, func(t *testing.T) {
		require.NotContains(t, simulate(t, s, db).history.String(), "step delayed")
	})
}

func runSeed(t *testing.T, seed uint64) {
	repeat := fmt.Sprintf("to repeat this run: SETTLE_SEED=%d go test -count=1 -run '^%s$' ./sqlq/internal/simulation", seed, t.Name())
	t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
		s := newScenario(seed)
		// A goroutine that leaks makes synctest panic, so the command is logged first.
		t.Logf("%s\n%v", repeat, s)
		db := newDatabase(t, s.form)
		fakeclock.Test(t, func(t *testing.T) { simulate(t, s, db) })
	})
}
