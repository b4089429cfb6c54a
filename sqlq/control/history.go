package control

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"
)

// Span is the period that a [History] covers.
type Span string

// The spans.
const (
	Hour Span = "hour" // 120 steps of 30 s
	Day  Span = "day"  // 96 steps of 15 min
	Week Span = "week" // 168 steps of 1 h
)

// OtherTypes stands for the job types of a queue beyond the first 100.
const OtherTypes = "(other)"

// History is the activity of one queue over a span, in all processes that report.
type History struct {
	Queue string
	Step  time.Duration
	// Points covers the whole span, oldest first. The last point is incomplete.
	Points []Point
	// Total, P50, P95 and Types summarize the span. Types has the busiest type first.
	Total    Counts
	P50, P95 time.Duration
	Types    []TypeCounts
}

// Point is one step of a [History].
type Point struct {
	Start time.Time
	// Backlog and Age are the highest values read during the step, or nil if none was. See
	// [QueueHealth] for their meaning.
	Backlog *int
	Age     *time.Duration
	Counts
	// P50 and P95 are percentiles of the handler time, to within 10%. They are 0 without calls.
	P50, P95 time.Duration
}

// Counts is the number of deliveries by outcome, and the time that their handlers took.
type Counts struct {
	Completed    int64 `json:"completed,omitempty"` // by an ack or a custom event
	Dropped      int64 `json:"dropped,omitempty"`   // including cancelled and expired messages
	Snoozed      int64 `json:"snoozed,omitempty"`
	Retried      int64 `json:"retried,omitempty"` // including failed settlements
	DeadLettered int64 `json:"dead,omitempty"`
	// Calls is the number of these deliveries that reached a handler, and Time the sum of their handler
	// times. Under a batch handler, each delivery has the time of the whole call.
	Calls int64         `json:"calls,omitempty"`
	Time  time.Duration `json:"time,omitempty"`
}

// TypeCounts is the [Counts] of one Message.Type.
type TypeCounts struct {
	Type string
	Counts
}

// Mean returns the mean handler time, or 0 without calls.
func (c Counts) Mean() time.Duration { return c.Time / time.Duration(max(c.Calls, 1)) }

// FailureRate returns the part of the deliveries that were retried or dead-lettered, from 0 to 1.
// Snoozes are left out. It is 0 without deliveries.
func (c Counts) FailureRate() float64 {
	return float64(c.Retried+c.DeadLettered) / float64(max(c.settled()-c.Snoozed, 1))
}

func (c Counts) settled() int64 {
	return c.Completed + c.Dropped + c.Snoozed + c.Retried + c.DeadLettered
}

func (c Counts) plus(o Counts) Counts {
	return Counts{
		c.Completed + o.Completed, c.Dropped + o.Dropped, c.Snoozed + o.Snoozed, c.Retried + o.Retried,
		c.DeadLettered + o.DeadLettered, c.Calls + o.Calls, c.Time + o.Time,
	}
}

// History returns the history of each named queue, in that order. Without names, it returns every
// queue that has data in the span, sorted by name. The figures lag by about 10 s.
func (c *Control) History(ctx context.Context, span Span, queues ...string) ([]History, error) {
	r, ok := rings[span]
	if !ok {
		return nil, c.store.Reject("span", fmt.Sprintf("%.100q is unknown", span), "use control.Hour, control.Day or control.Week")
	}
	if c.invalid != nil {
		return nil, c.invalid
	}
	queues = slices.Clone(queues)
	for i, name := range queues {
		r, err := c.resolve(ctx, name)
		if err != nil {
			return nil, err
		}
		queues[i] = r.name
	}
	clock, err := c.store.read(ctx, historyParent, "none")
	if err != nil {
		return nil, err
	}
	slots, steps, err := c.store.recent(ctx, span, r.steps, time.UnixMicro(clock.now))
	if err != nil {
		return nil, err
	}
	sums := tallies{}
	for _, step := range slices.Backward(steps) { // if there are too many types, the recent ones are kept
		sums.add(step)
	}
	if len(queues) == 0 {
		queues = slices.Sorted(maps.Keys(sums))
	}
	var all []History
	for _, name := range queues {
		sum := cmp.Or(sums[name], new(tally))
		h := History{Queue: name, Step: r.step, Total: sum.total(), P50: sum.percentile(.5), P95: sum.percentile(.95)}
		h.Points = pointsOf(name, slots, steps)
		for jobType, counts := range sum.Types {
			h.Types = append(h.Types, TypeCounts{jobType, counts})
		}
		slices.SortFunc(h.Types, func(a, b TypeCounts) int {
			return cmp.Or(cmp.Compare(b.settled(), a.settled()), cmp.Compare(a.Type, b.Type))
		})
		all = append(all, h)
	}
	return all, nil
}

func pointsOf(queue string, slots []slot, steps []tallies) (points []Point) {
	for i, step := range steps {
		t := cmp.Or(step[queue], new(tally))
		points = append(points, Point{slots[i].start(), t.Backlog, t.Age, t.total(), t.percentile(.5), t.percentile(.95)})
	}
	return points
}
