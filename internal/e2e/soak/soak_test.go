//go:build !basic

// Package soak runs an app on each backend for a long time, injects faults in random order, and
// applies the rules of package history to each backend's record.
//
//	SETTLE_TEST_ALL=1 go test -v ./internal/e2e/soak
//
// SETTLE_SOAK=5m makes it shorter, SETTLE_SOAK_SEED=7 repeats the order of a run.
package soak

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
)

// TestMain prints the seed first, so that it is known even if the run passes or hangs.
func TestMain(m *testing.M) {
	if services.All() {
		if os.Getenv(seedVariable) == "" {
			os.Setenv(seedVariable, strconv.FormatUint(rand.Uint64(), 10)) // inherited by the run without the race detector
		}
		fmt.Fprintf(os.Stderr, "soak: %s=%s\n", seedVariable, os.Getenv(seedVariable))
	}
	goleak.VerifyTestMain(m)
}

const seedVariable = "SETTLE_SOAK_SEED"

const (
	defaultLength = 30 * time.Minute
	publishEvery  = 50 * time.Millisecond // per backend
	faultInterval = 2 * time.Second       // the shortest time between two faults
	recovery      = 5 * time.Minute       // the time to finish the backlog after the last fault
	maxGrowth     = 16 << 20              // bytes of heap between the first fifth and the end
)

func TestSoak(t *testing.T) {
	services.TestAll(t)
	if raceEnabled {
		withoutRace(t)
		return
	}
	length := defaultLength
	if asked := os.Getenv("SETTLE_SOAK"); asked != "" {
		var err error
		length, err = time.ParseDuration(asked)
		require.NoError(t, err, "SETTLE_SOAK")
	}
	seed, err := strconv.ParseUint(os.Getenv(seedVariable), 10, 64)
	require.NoError(t, err, seedVariable)
	t.Logf("%v with %s=%d", length, seedVariable, seed)

	backends := open(t)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	result := make(chan error, len(backends))
	for _, p := range backends {
		p.workload = newWorkload(t, p.source.Place().Broker)
		p.app.Router.Untyped = p.workload.handle
		p.app.Runtime.Observer = journals{p.source.Name(): p.workload.journal}
		p.app.Runtime.StartTimeout = time.Minute
		p.app.Runtime.Handle(p.dead, p.workload.handleDead, settle.Options{})
		go func() { result <- p.app.Run(ctx) }()
	}
	statuses := func() (all []settle.Status) {
		for _, p := range backends {
			all = append(all, p.app.Runtime.Status()...)
		}
		return all
	}
	require.Eventually(t, func() bool {
		return len(result) > 0 || !slices.ContainsFunc(statuses(), func(s settle.Status) bool { return s.State != settle.StateOpen })
	}, services.Patience(time.Minute), 10*time.Millisecond, "not every subscription opened")
	if len(result) > 0 {
		t.Fatalf("Run returned: %v", <-result)
	}

	publishing, stopPublishing := context.WithTimeout(ctx, length)
	defer stopPublishing()
	var publishers sync.WaitGroup
	for _, p := range backends {
		publishers.Go(func() { p.workload.publish(publishing, p.publisher) })
	}
	early := heapAfter(publishing, length/5)
	injectFaults(t, publishing, rand.New(rand.NewPCG(seed, 0)), backends)
	publishers.Wait()

	deadline := time.Now().Add(recovery)
	for _, p := range backends {
		p.workload.check(t, p.name, func() bool {
			select {
			case err := <-result:
				t.Fatalf("Run returned: %v", err)
			case <-time.After(time.Second):
			}
			return time.Now().Before(deadline)
		})
	}
	if t.Failed() {
		for _, s := range statuses() {
			t.Logf("%s: %v since %v, in flight %d, held %d, parked %d: %v", s.Source, s.State, s.Since.Format(time.TimeOnly), s.InWork, s.Held, s.Parked, s.Err)
		}
	}
	late := heap()
	stop()
	for range backends {
		assert.NoError(t, <-result, "the drain failed")
	}
	if first := <-early; first > 0 {
		t.Logf("heap in use: %d KiB after a fifth of the time, %d KiB at the end", first>>10, late>>10)
		assert.Less(t, late, first+maxGrowth, "the heap grew too much")
	}
	for _, p := range backends {
		p.close()
		if p.line != nil {
			assert.Eventually(t, func() bool { return p.line.Connections() == 0 }, time.Minute, 10*time.Millisecond, "%s: a connection leaked", p.name)
		}
	}
}

// withoutRace runs the test in a subprocess without the race detector. The detector finds a race
// inside version 0.21.0 of the Pulsar client, between creating a producer and closing its connection.
func withoutRace(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", "test", "-race=false", "-v", "-count=1", "-timeout=0", "-run", "^"+t.Name()+"$", ".")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	cmd.Stderr = cmd.Stdout
	require.NoError(t, cmd.Start())
	for lines := bufio.NewReader(out); err == nil; { // log each line immediately, in case the run hangs
		var line string
		line, err = lines.ReadString('\n')
		t.Log(strings.TrimSuffix(line, "\n"))
	}
	require.NoError(t, cmd.Wait(), "without the race detector")
}

// heap returns the bytes in use after a collection.
func heap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse
}

// heapAfter measures the heap after wait. It sends 0 if ctx is done first.
func heapAfter(ctx context.Context, wait time.Duration) <-chan uint64 {
	measured := make(chan uint64, 1)
	go func() {
		select {
		case <-ctx.Done():
			measured <- 0
		case <-time.After(wait):
			measured <- heap()
		}
	}()
	return measured
}

// injectFaults starts random faults of random length until ctx is done, and waits until all have
// ended. Faults on different backends can overlap.
func injectFaults(t *testing.T, ctx context.Context, r *rand.Rand, backends []*backend) {
	var active sync.WaitGroup
	counts := make(map[string]int)
	busy := make([]atomic.Bool, len(backends))
	for ctx.Err() == nil {
		at := r.IntN(len(backends))
		p := backends[at]
		f := p.faults[r.IntN(len(p.faults))]
		length := time.Duration(r.Int64N(int64(8 * time.Second)))
		if busy[at].CompareAndSwap(false, true) { // one fault per backend, because a stopped server accepts no commands
			counts[p.name+": "+f.name]++
			active.Go(func() {
				defer busy[at].Store(false)
				p.workload.journal.Record(history.Event{Kind: history.Cut, Note: f.name})
				f.begin()
				wait(ctx, length)
				f.end()
				p.workload.journal.Record(history.Event{Kind: history.Heal})
			})
		}
		wait(ctx, faultInterval)
	}
	active.Wait()
	t.Logf("faults: %v", counts)
}

func wait(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}
