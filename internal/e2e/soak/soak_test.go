// Package soak runs one service on all backends for a long time, injects faults in random order, and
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
	"log/slog"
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
	"github.com/settlemq/settle/internal/services"
)

// TestMain says the seed before anything else, so that also a run that passes, or never ends, has told it.
func TestMain(m *testing.M) {
	if services.All() {
		if os.Getenv(seedVariable) == "" {
			os.Setenv(seedVariable, strconv.FormatUint(rand.Uint64(), 10)) // for the run without the race detector as well
		}
		fmt.Fprintf(os.Stderr, "soak: %s=%s\n", seedVariable, os.Getenv(seedVariable))
	}
	goleak.VerifyTestMain(m)
}

const seedVariable = "SETTLE_SOAK_SEED"

const (
	defaultLength = 30 * time.Minute
	publishEvery  = 50 * time.Millisecond // on each place
	calm          = 2 * time.Second       // at least, between two faults
	recovery      = 5 * time.Minute       // for all that is left, once the faults are over
	maxGrowth     = 16 << 20              // bytes of heap between the first fifth and the end
)

func TestSoak(t *testing.T) {
	services.TestAll(t)
	if raced {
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

	places := open(t)
	observer := journals{}
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), Observer: observer, StartTimeout: time.Minute, DrainTimeout: 10 * time.Second}
	for _, p := range places {
		p.workload = newWorkload(t, p.source.Place().Broker)
		observer[p.source.Name()] = p.workload.journal
		rt.Handle(p.source, p.workload.handle, settle.Options{Workers: workers, MaxAttempts: maxAttempts, DeadLetter: p.deadLetter})
		rt.Handle(p.dead, p.workload.handleDead, settle.Options{})
	}
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	result := make(chan error, 1)
	go func() { result <- rt.Run(ctx) }()

	require.Eventually(t, func() bool {
		status := rt.Status()
		return len(status) > 0 && !slices.ContainsFunc(status, func(s settle.Status) bool { return s.State != settle.StateOpen })
	}, time.Minute, 10*time.Millisecond, "all is open")

	publishing, enough := context.WithTimeout(ctx, length)
	defer enough()
	var publishers sync.WaitGroup
	for _, p := range places {
		publishers.Go(func() { p.workload.publish(publishing, p.publisher) })
	}
	early := heapAfter(publishing, length/5)
	spoil(t, publishing, rand.New(rand.NewPCG(seed, 0)), places)
	publishers.Wait()

	deadline := time.Now().Add(recovery)
	for _, p := range places {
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
		for _, s := range rt.Status() {
			t.Logf("%s: %v since %v, in work %d, held %d, parked %d: %v", s.Source, s.State, s.Since.Format(time.TimeOnly), s.InWork, s.Held, s.Parked, s.Err)
		}
	}
	late := heap()
	stop()
	assert.NoError(t, <-result, "the drain is clean")
	if first := <-early; first > 0 {
		t.Logf("heap in use: %d KiB after a fifth of the time, %d KiB at the end", first>>10, late>>10)
		assert.Less(t, late, first+maxGrowth, "memory is flat")
	}
	for _, p := range places {
		p.close()
		if p.line != nil {
			assert.Eventually(t, func() bool { return p.line.Connections() == 0 }, time.Minute, 10*time.Millisecond, "%s: a connection is left", p.name)
		}
	}
}

// withoutRace runs the test once more, without the race detector: that finds a race within the Pulsar client of 0.21.0, between
// a producer that is being made and the end of its connection.
func withoutRace(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", "test", "-v", "-count=1", "-timeout=0", "-run", "^"+t.Name()+"$", ".")
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	cmd.Stderr = cmd.Stdout
	require.NoError(t, cmd.Start())
	for lines := bufio.NewReader(out); err == nil; { // as they come: it may never end
		var line string
		line, err = lines.ReadString('\n')
		t.Log(strings.TrimSuffix(line, "\n"))
	}
	require.NoError(t, cmd.Wait(), "without the race detector")
}

// heap is how much memory is in use, after a collection.
func heap() uint64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.HeapInuse
}

// heapAfter measures the heap once the given time has passed; 0 if ctx ends before.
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

// spoil has one fault after another until ctx ends, each for a while, some of them at the same time, and cures them all.
func spoil(t *testing.T, ctx context.Context, r *rand.Rand, places []*place) {
	var under sync.WaitGroup
	counts := make(map[string]int)
	busy := make([]atomic.Bool, len(places))
	for ctx.Err() == nil {
		at := r.IntN(len(places))
		p := places[at]
		f := p.faults[r.IntN(len(p.faults))]
		length := time.Duration(r.Int64N(int64(8 * time.Second)))
		if busy[at].CompareAndSwap(false, true) { // one fault a place: a server that is down takes no orders
			counts[p.name+": "+f.name]++
			under.Go(func() {
				defer busy[at].Store(false)
				p.workload.journal.Record(history.Event{Kind: history.Cut, Note: f.name})
				f.begin()
				wait(ctx, length)
				f.end()
				p.workload.journal.Record(history.Event{Kind: history.Heal})
			})
		}
		wait(ctx, calm)
	}
	under.Wait()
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
