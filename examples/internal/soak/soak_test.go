// Package soak runs one service on all brokers at once, for long, while everything that can happen to servers
// happens to them in random order, and counts every message by its number.
//
//	SETTLE_TEST_ALL=1 go test -v ./examples/internal/soak
//
// SETTLE_SOAK=5m makes it shorter, SETTLE_SOAK_SEED=7 repeats the order of a run.
package soak

import (
	"bufio"
	"context"
	"fmt"
	"log/slog"
	"math"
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
	maxIdle       = 10                    // attempts that outages may take from one message: a usual cap; one or two are seen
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
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartTimeout: time.Minute, DrainTimeout: 10 * time.Second}
	for _, p := range places {
		p.book.place = p.name
		rt.Handle(p.source, p.book.handle, settle.Options{Workers: 4, MaxAttempts: 1000, DeadLetter: p.deadLetter})
		rt.Handle(p.dead, p.book.bury, settle.Options{})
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
		publishers.Go(func() { p.publishUntil(publishing) })
	}
	early := heapAfter(publishing, length/5)
	spoil(t, publishing, rand.New(rand.NewPCG(seed, 0)), places)
	publishers.Wait()

	deadline := time.Now().Add(recovery)
	for _, p := range places {
		for p.book.missing() > 0 && time.Now().Before(deadline) {
			select {
			case err := <-result:
				require.NoError(t, err, "Run returned")
				return
			case <-time.After(50 * time.Millisecond):
			}
		}
		p.book.report(t)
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

// fate is what is to become of a message, by its number.
type fate int

const (
	acked   fate = iota // at once
	retried             // fails twice, then it is acknowledged
	delayed             // waits once, then it is acknowledged
	deadAtOnce
)

func fateOf(n int) fate {
	switch n % 10 {
	case 1, 2:
		return retried
	case 3:
		return delayed
	case 4:
		return deadAtOnce
	default:
		return acked
	}
}

// What the book of a place has of each message: a byte, so that memory stays flat.
const (
	published = 1 << iota // the publisher was told that it is safe
	ended                 // a handler has ended it as its fate says
	buried                // it came to the dead letters
	once                  // it has failed once
	twice                 // it has failed twice
	unhandled             // it had an attempt that no handler began
)

// book counts the messages of one place by their numbers.
type book struct {
	place string
	runs  atomic.Int64 // of handlers

	mu   sync.Mutex // guards what follows
	all  []byte
	had  []byte // how often the handler had each message
	idle int    // attempts of one message that no handler began, at most
}

// attempt counts a run of the handler, and compares the number of the attempt with that: what an outage takes from a message shows here before it reaches a cap.
func (b *book) attempt(n, attempt int) {
	b.note(n, 0)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.had[n] < math.MaxUint8 {
		b.had[n]++
	}
	if idle := attempt - int(b.had[n]); idle > 0 {
		b.all[n] |= unhandled
		b.idle = max(b.idle, idle)
	}
}

// note sets a mark of message n and returns the marks it had.
func (b *book) note(n int, mark byte) byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	for n >= len(b.all) {
		b.all, b.had = append(b.all, 0), append(b.had, 0)
	}
	had := b.all[n]
	b.all[n] |= mark
	return had
}

func (b *book) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	b.runs.Add(1)
	n, err := strconv.Atoi(string(d.Body))
	if err != nil {
		return settle.Drop(err)
	}
	b.attempt(n, d.Attempt)
	fails := func(mark byte) bool { return b.note(n, mark)&mark == 0 }
	cause := fmt.Errorf("message %d fails as it should: Łódź, %s", n, time.Now())
	switch fateOf(n) {
	case retried:
		if fails(once) || fails(twice) {
			return settle.Retry(cause)
		}
	case delayed:
		if fails(once) {
			return settle.RetryAfter(200*time.Millisecond, cause)
		}
	case deadAtOnce:
		b.note(n, ended)
		return settle.DeadLetter(cause)
	}
	b.note(n, ended)
	return settle.Ack()
}

func (b *book) bury(_ context.Context, d *settle.Delivery) settle.Outcome {
	if n, err := strconv.Atoi(string(d.Body)); err == nil {
		b.note(n, buried)
	}
	return settle.Ack()
}

// missing is how many messages are safe and have not ended.
func (b *book) missing() (missing int) {
	b.each(func(n int, marks byte) {
		if marks&published != 0 && (marks&ended == 0 || fateOf(n) == deadAtOnce && marks&buried == 0) {
			missing++
		}
	})
	return missing
}

func (b *book) each(do func(n int, marks byte)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for n, marks := range b.all {
		do(n, marks)
	}
}

func (b *book) report(t *testing.T) {
	var safe, spent int
	var wrong []int
	b.each(func(n int, marks byte) {
		if marks&published != 0 {
			safe++
		}
		if marks&buried != 0 && fateOf(n) != deadAtOnce {
			wrong = append(wrong, n)
		}
		if marks&unhandled != 0 {
			spent++
		}
	})
	lost := b.missing()
	t.Logf("%s: %d messages, lost %d, wrongly dead %d, %d runs of handlers; %d had attempts that no handler began, %d at most", b.place, safe, lost, len(wrong), b.runs.Load(), spent, b.idle)
	assert.Zero(t, lost, "%s: lost", b.place)
	assert.Empty(t, wrong, "%s: wrongly dead", b.place)
	assert.Less(t, b.idle, maxIdle, "%s: attempts of one message that no handler began", b.place)
	assert.NotZero(t, safe, b.place)
}

// publishUntil publishes numbers until ctx ends. What is not known to be safe is not counted.
func (p *place) publishUntil(ctx context.Context) {
	ticker := time.NewTicker(publishEvery)
	defer ticker.Stop()
	for n := 0; ; n++ {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		within, cancel := context.WithTimeout(context.WithoutCancel(ctx), 3*time.Second)
		if p.publisher.Publish(within, settle.Message{ID: strconv.Itoa(n), Body: []byte(strconv.Itoa(n))}) == nil {
			p.book.note(n, published)
		}
		cancel()
	}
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
				f.begin()
				wait(ctx, length)
				f.end()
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
