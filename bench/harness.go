package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/pprof"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// comparison runs several contestants on the same work. Each round runs every contestant once, in a
// shuffled order, so that none always inherits the server from the same predecessor.
type comparison struct {
	name string
	work string // the task of every contestant
	// messages is the size of a run. With span, it is the size of the first warm-up run only.
	messages int
	// span bounds the rounds by time, in multiples of -duration: the warm-up measures each
	// contestant's rate, and its runs are sized to last that long. See also [startClock].
	span float64
	// warmUps is the number of additional warm-up rounds, for a server with a JIT compiler.
	warmUps int
	// base is the contestant that ratios refer to. Without span it runs twice in each round, and the
	// difference between its two rows shows the noise.
	base string
	// ideal is the rate that a consumer without overhead would reach, if the handlers bound it.
	ideal       float64
	contestants []contestant // in the order of the report
}

// role selects a contestant's column on the headline page.
type role int

const (
	roleSettle role = iota
	roleRaw
	rolePeer
)

// contestant is one way to do a comparison's work.
type contestant struct {
	name     string
	role     role
	settings string // optional
	done     string // optional: the point at which a message counts as done
	// prepare sets up a run of n messages. It is not timed.
	prepare func(ctx context.Context, n int) (run, error)
}

// run is a prepared run. Only do is timed, and only do is required.
type run struct {
	do func(ctx context.Context) error
	// check verifies on the server that the work was done.
	check func(ctx context.Context) error
	end   func()
	// notes returns further figures, such as statements per message.
	notes func() map[string]float64
	// slower is the factor by which the run has fewer messages than requested.
	slower int
}

// sample is the result of one run.
type sample struct {
	perSecond float64
	cpu       time.Duration // per message, user and system time of the whole process
	allocs    float64       // per message
	bytes     float64       // allocated per message
	peak      uint64        // the largest heap seen
	notes     map[string]float64
}

// slower divides the number of messages of a slow contestant by times.
func slower(prepare func(context.Context, int) (run, error), times int) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		r, err := prepare(ctx, max(1, n/times))
		r.slower = times
		return r, err
	}
}

// again is the suffix of the base's second row.
const again = " (again)"

// maxGrowth caps the size of a time-bounded run, as a multiple of comparison.messages.
const maxGrowth = 50

// measure runs the warm-up and the rounds.
func (c *comparison) measure(ctx context.Context, conf config) (figures.Comparison, error) {
	var field []contestant
	for _, one := range c.contestants {
		field = append(field, one)
		if one.name == c.base && c.span == 0 {
			one.name += again
			field = append(field, one)
		}
	}
	n := max(1, c.messages/conf.scale)
	result := figures.Comparison{Name: c.name, Base: c.base, Messages: n, Contestants: make([]figures.Contestant, len(field))}
	sizes := slices.Repeat([]int{n}, len(field))
	for round := -c.warmUps; round <= conf.rounds; round++ {
		for _, i := range rand.New(rand.NewPCG(0, uint64(round))).Perm(len(field)) {
			ctx := ctx
			if c.span > 0 {
				ctx = context.WithValue(ctx, clockKey{}, new(atomic.Pointer[time.Time]))
			}
			s, err := field[i].measure(ctx, sizes[i])
			if err != nil {
				return result, fmt.Errorf("%s: %s: %w", c.name, field[i].name, err)
			}
			switch into := &result.Contestants[i]; {
			case round > 0:
				into.Name = field[i].name
				s.addTo(into)
			case c.span > 0:
				seconds := c.span * conf.duration.Seconds() / float64(conf.scale)
				sizes[i] = min(max(1, int(s.perSecond*seconds)), maxGrowth*n)
				into.Messages = sizes[i]
			}
		}
	}
	return result, nil
}

func (s sample) addTo(c *figures.Contestant) {
	c.PerSecond = append(c.PerSecond, s.perSecond)
	c.CPU = append(c.CPU, float64(s.cpu)/float64(time.Microsecond))
	c.Allocations = append(c.Allocations, s.allocs)
	c.Bytes = append(c.Bytes, s.bytes)
	c.PeakHeap = append(c.PeakHeap, float64(s.peak))
	for note, v := range s.notes {
		if c.Notes == nil {
			c.Notes = make(map[string][]float64)
		}
		c.Notes[note] = append(c.Notes[note], v)
	}
}

type clockKey struct{}

func clockOf(ctx context.Context) *atomic.Pointer[time.Time] {
	first, _ := ctx.Value(clockKey{}).(*atomic.Pointer[time.Time])
	return first
}

// startClock returns the function that a consumer calls when it receives a message. A time-bounded
// run is timed from the first call, because connecting would distort so short a run.
func startClock(ctx context.Context) func() {
	first := clockOf(ctx)
	return func() {
		if first != nil && first.Load() == nil {
			first.CompareAndSwap(nil, new(time.Now()))
		}
	}
}

// runLimit bounds one run of one contestant.
const runLimit = 5 * time.Minute

func (one contestant) measure(ctx context.Context, n int) (sample, error) {
	ctx, cancel := context.WithTimeout(ctx, runLimit)
	defer cancel()
	r, err := one.prepare(ctx, n)
	if err != nil {
		return sample{}, err
	}
	if r.end != nil {
		defer r.end()
	}
	runtime.GC()
	stopPeak := watchHeap()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	cpu := cpuTime()
	start := time.Now()
	pprof.Do(ctx, pprof.Labels("contestant", one.name), func(ctx context.Context) { err = r.do(ctx) })
	if first := clockOf(ctx); first != nil && first.Load() != nil {
		start = *first.Load()
	}
	took := time.Since(start)
	n = max(1, n/max(1, r.slower))
	cpu = cpuTime() - cpu
	runtime.ReadMemStats(&after)
	s := sample{
		perSecond: float64(n) / took.Seconds(),
		cpu:       cpu / time.Duration(n),
		allocs:    float64(after.Mallocs-before.Mallocs) / float64(n),
		bytes:     float64(after.TotalAlloc-before.TotalAlloc) / float64(n),
		peak:      stopPeak(),
	}
	if r.notes != nil {
		s.notes = r.notes()
	}
	if err == nil && r.check != nil {
		err = r.check(ctx)
	}
	return s, err
}

// counter counts messages on a server.
type counter func(ctx context.Context) (int, error)

// is returns a check that the count is want.
func (count counter) is(want int) func(context.Context) error { return count.between(want, want) }

// between returns a check that the count is within a range. The check waits a few seconds for that,
// because a broker's statistics lag.
func (count counter) between(low, high int) func(context.Context) error {
	return func(ctx context.Context) error {
		for deadline := time.Now().Add(5 * time.Second); ; wait(ctx, 20*time.Millisecond) {
			n, err := count(ctx)
			if err != nil || low <= n && n <= high {
				return err
			}
			if time.Now().After(deadline) {
				return fmt.Errorf("the server has %d messages, want %d to %d", n, low, high)
			}
		}
	}
}

// watchHeap samples the heap until the returned function is called, which returns the peak.
func watchHeap() func() uint64 {
	stop := make(chan struct{})
	peak := make(chan uint64)
	go func() {
		tick := time.NewTicker(50 * time.Millisecond)
		defer tick.Stop()
		var m runtime.MemStats
		var most uint64
		for {
			runtime.ReadMemStats(&m)
			most = max(most, m.HeapAlloc)
			select {
			case <-tick.C:
			case <-stop:
				peak <- most
				return
			}
		}
	}()
	return func() uint64 {
		close(stop)
		return <-peak
	}
}

// cpuTime is the processor time of this process so far.
func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// each returns a figure of each round.
func each[T any](rounds []T, figure func(T) float64) []float64 {
	all := make([]float64, len(rounds))
	for i, r := range rounds {
		all[i] = figure(r)
	}
	return all
}

// of returns the median of a figure over rounds, and its spread.
func of[T any](rounds []T, figure func(T) float64) (median, low, high float64) {
	s := figures.SpreadOf(each(rounds, figure))
	return s.Median, s.Low, s.High
}

// spreadText formats the median and the range of values with the given number of decimals.
func spreadText(values []float64, digits int) string {
	s := figures.SpreadOf(values)
	return fmt.Sprintf("%.*f (%.*f–%.*f)", digits, s.Median, digits, s.Low, digits, s.High)
}

// medianOf returns the median of some durations.
func medianOf(all []time.Duration) time.Duration {
	slices.Sort(all)
	return all[len(all)/2]
}

// wait sleeps for d, or until ctx is done.
func wait(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
