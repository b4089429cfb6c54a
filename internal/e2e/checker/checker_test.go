// Package checker is the history checker. It runs random workloads with faults on real servers, in
// configurations that cover every pair of features, and applies the rules of package history to the
// record of each run. contributing/testing.md explains how to run it and how to read a failure.
package checker

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestMain(m *testing.M) {
	sqltest.Main(m, map[string]func([]string) error{"worker": workerProcess})
}

const (
	// fixedSeed selects the runs of make test and make check.
	fixedSeed = 1
	// concurrentRuns is independent of -parallel, because a run mostly waits.
	concurrentRuns = 4
)

// backendNames are the backends in the names of runs.
var backendNames = map[feature]string{
	onPostgres: "postgres", onMySQL: "mysql", onMariaDB: "mariadb", onSQLite: "sqlite",
	onQuorum: "quorum", onClassic: "classic", onPulsar: "pulsar", onKafka: "kafka",
}

// TestHistory runs the plan of one seed. With SETTLE_EXPLORE, it runs the plans of new seeds for that
// long. A run is named SEED.BACKEND.NUMBER.
func TestHistory(t *testing.T) {
	seed := uint64(fixedSeed)
	if text := os.Getenv("SETTLE_SEED"); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "SETTLE_SEED must be a positive integer")
	}
	var deadline time.Time
	if text := os.Getenv("SETTLE_EXPLORE"); text != "" {
		length, err := time.ParseDuration(text)
		require.NoError(t, err, "SETTLE_EXPLORE must be a duration, such as 30m")
		seed = uint64(rand.Uint32())
		deadline = time.Now().Add(length)
	}
	var runs sync.WaitGroup
	defer runs.Wait()
	slots := make(chan struct{}, concurrentRuns)
	for ; ; seed++ {
		numbers := make(map[feature]int)
		configs := withLostHosts(seed, slices.Concat(appRuns, slowRuns(seed), lostHostRuns(seed), runsOf(seed), rabbitRuns, defaultRuns))
		for i, c := range append(configs, workflowRuns...) {
			slots <- struct{}{}
			if !deadline.IsZero() && time.Now().After(deadline) {
				return
			}
			seed := seed
			backend := c[0]
			numbers[backend]++
			name := fmt.Sprintf("%d.%s.%d", seed, backendNames[backend], numbers[backend])
			if c.has(workflows) {
				name += ".workflows"
			}
			basic := isBasicRun(backend, numbers[backend])
			runs.Go(func() {
				defer func() { <-slots }()
				t.Run(name, func(t *testing.T) {
					if !basic {
						services.Extended(t)
					}
					checkRun(t, c, seed, i-len(appRuns))
				})
			})
		}
		if deadline.IsZero() {
			return
		}
	}
}

// isBasicRun reports whether make test has a run. It has the app on PostgreSQL, and the first run of
// each other backend whose runtime is assembled by hand.
func isBasicRun(backend feature, number int) bool {
	if backend == onPostgres {
		return number == 1
	}
	return number == 2
}

// checkRun runs one configuration. The seed and the index in its plan select the workload.
func checkRun(t *testing.T, c config, seed uint64, index int) {
	t.Logf("configuration: %v", c)
	w := newWorkload(newCluster(t, c, usualServers[c[0]], rand.New(rand.NewPCG(seed, uint64(index)+1))))
	defer func() {
		if t.Failed() {
			t.Logf("to repeat this run: SETTLE_SEED=%d go test ./internal/e2e/checker -run '^%s$'", seed, t.Name())
			t.Logf("all events: %s", keepEvents(t, w.history))
		}
	}()
	w.run()
	w.check()
}

// keepEvents writes the events to a file that outlasts the test, and returns its path.
func keepEvents(t *testing.T, h *history.History) string {
	var text strings.Builder
	for _, e := range h.Events {
		fmt.Fprintln(&text, e)
	}
	path := filepath.Join(os.TempDir(), "settle-"+strings.ReplaceAll(t.Name(), "/", "-")+".txt")
	require.NoError(t, os.WriteFile(path, []byte(text.String()), 0o600))
	return path
}
