package settleui

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// The charts cover the last few minutes, divided into time slots of equal length.
const (
	slotLength = 10 * time.Second
	slotCount  = 60
)

// recorder is the observer that collects the data for the charts. It needs no goroutine, because an
// outdated slot is reset when it is next used.
type recorder struct {
	sources sync.Map // of *history, by the source's name
}

// Received implements settle.Observer.
func (*recorder) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Noticed implements settle.Observer.
func (r *recorder) Noticed(n settle.Notice) {
	if n.Kind == settle.NoticeRemoved {
		r.sources.Delete(n.Source)
	}
}

// Settled implements settle.Observer.
func (r *recorder) Settled(_ context.Context, s settle.Settled) {
	found, ok := r.sources.Load(s.Source)
	if !ok {
		found, _ = r.sources.LoadOrStore(s.Source, new(history))
	}
	found.(*history).add(time.Now(), s)
}

// last returns the slots of a source up to now, the oldest first.
func (r *recorder) last(source string, now time.Time) []slot {
	if found, ok := r.sources.Load(source); ok {
		return found.(*history).last(now)
	}
	return new(history).last(now)
}

// history holds the recent outcomes and handler durations of one source.
type history struct {
	mu    sync.Mutex // guards slots
	slots [slotCount]slot
}

// slot holds the measurements of one interval of slotLength.
type slot struct {
	number                   int64 // since 1970
	handled, retried, failed int
	snoozed                  int
	took                     spread
}

func (s *slot) begin() time.Time { return time.Unix(0, s.number*int64(slotLength)) }

func (h *history) add(now time.Time, s settle.Settled) {
	number := now.UnixNano() / int64(slotLength)
	h.mu.Lock()
	defer h.mu.Unlock()
	in := &h.slots[number%slotCount]
	if in.number != number {
		*in = slot{number: number}
	}
	switch {
	case s.Verdict.Action == settle.ActionRelease:
	case s.Err != nil, s.Verdict.Action == settle.ActionRetry: // the message is redelivered in both cases
		in.retried++
	case s.Verdict.Action == settle.ActionSnooze:
		in.snoozed++
	case s.Verdict.Action == settle.ActionDeadLetter && !s.Discarded:
		in.failed++
	default:
		in.handled++
	}
	if s.Duration > 0 {
		in.took.add(s.Duration)
	}
}

func (h *history) last(now time.Time) []slot {
	newest := now.UnixNano() / int64(slotLength)
	all := make([]slot, slotCount)
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range all {
		number := newest - slotCount + 1 + int64(i)
		if all[i] = h.slots[number%slotCount]; all[i].number != number {
			all[i] = slot{number: number}
		}
	}
	return all
}

// spread is a histogram of durations from 16 µs to more than an hour, with four buckets per
// doubling.
type spread [4 * 29]uint32

func (s *spread) add(d time.Duration) { s[classOf(d)]++ }

func (s *spread) merge(other *spread) {
	for i, n := range other {
		s[i] += n
	}
}

// under returns a quantile of the durations, such as the median for 0.5. It returns 0 if the
// histogram is empty.
func (s *spread) under(part float64) time.Duration {
	total := 0
	for _, n := range s {
		total += int(n)
	}
	left := part * float64(total)
	for i, n := range s {
		if left -= float64(n); n > 0 && left <= 0 {
			return endOf(i)
		}
	}
	return 0
}

// classOf returns the bucket of a duration, which is given by its highest bit and the next two
// bits.
func classOf(d time.Duration) int {
	us := max(uint64(d.Microseconds()), 16)
	top := bits.Len64(us) - 1
	return min(4*(top-4)+int(us>>(top-2)&3), len(spread{})-1)
}

// endOf returns the upper bound of a bucket.
func endOf(class int) time.Duration {
	return time.Duration((4+class%4+1)<<(class/4+2)) * time.Microsecond
}
