package settleui

import (
	"fmt"
	"math"
	"time"

	"github.com/settlemq/settle/sqlq/control"
)

// Charts are drawn in a coordinate system of this size, which the browser scales.
const (
	chartWidth  = 600
	chartHeight = 100
)

// chart is a stacked bar chart that ends now.
type chart struct {
	Columns []column // without the empty ones
	Y, X    []string // the labels of the axes, from the top and from the left
	Text    string   // the text alternative
}

type column struct {
	Text  string
	Parts []part
	Gap   bool // nothing was measured
}

// part is a rectangle of a column. Kind names its colour.
type part struct {
	Kind       string
	X, Y, W, H float64
	value      float64
}

// newChart draws columns that cover the given length of time. Their values are counts or durations.
func newChart(columns []column, length time.Duration, durations bool, text string) chart {
	var most float64
	for _, c := range columns {
		most = max(most, c.sum())
	}
	size := 1.0
	format := func(n float64) string { return number(int(n)) }
	if durations {
		u := unitOf(time.Duration(most))
		size = float64(u.size)
		format = func(n float64) string { return fmt.Sprintf("%g %s", n, u.name) }
	}
	step := math.Pow(10, math.Floor(math.Log10(max(most/size/2, 1))))
	step = max(step/2, 1)
	half := max(math.Ceil(most/size/2/step), 1) * step // a round number
	u := unitOf(length / 2)
	drawn := chart{Text: text, Y: []string{format(2 * half), format(half), "0"}}
	drawn.X = []string{span(length) + " ago", fmt.Sprintf("%g %s ago", float64(length/2)/float64(u.size), u.name), "now"}
	width := chartWidth / float64(len(columns))
	for i, c := range columns {
		top := float64(chartHeight)
		for j := range c.Parts {
			if p := &c.Parts[j]; p.value > 0 {
				p.H = math.Ceil(p.value / (2 * half * size) * chartHeight) // one in a thousand is visible too
				top = max(top-p.H, 0)
				p.X = (float64(i) + 0.1) * width
				p.Y = top
				p.W = 0.8 * width
			}
		}
		if c.Gap {
			c.Text = "not recorded"
			c.Parts = []part{{Kind: "gap", X: float64(i) * width, W: width, H: chartHeight}}
		}
		if c.Gap || c.sum() > 0 {
			drawn.Columns = append(drawn.Columns, c)
		}
	}
	return drawn
}

func (c *column) sum() (n float64) {
	for _, p := range c.Parts {
		n += p.value
	}
	return n
}

// outcomeColumn counts dropped jobs as completed, as the list of queues does.
func outcomeColumn(when string, n control.Counts) column {
	done := n.Completed + n.Dropped
	return column{
		Text: fmt.Sprintf("%s: %d completed, %d snoozed, %d retried, %d dead", when, done, n.Snoozed, n.Retried, n.DeadLettered),
		Parts: []part{
			{Kind: "handled", value: float64(done)},
			{Kind: "snoozed", value: float64(n.Snoozed)},
			{Kind: "retried", value: float64(n.Retried)},
			{Kind: "failed", value: float64(n.DeadLettered)},
		},
	}
}

func timeColumn(when string, p50, p95 time.Duration) column {
	return column{
		Text:  fmt.Sprintf("%s: p50 %s, p95 %s", when, span(p50), span(p95)),
		Parts: []part{{Kind: "half", value: float64(p50)}, {Kind: "nearly", value: float64(p95 - p50)}},
	}
}

// traffic is the last minutes of a source in this process. Its fields are named like those of
// historyPage, because both use the same template.
type traffic struct {
	Throughput, Time chart
	Total            control.Counts
	Step, P50, P95   time.Duration
}

func newTraffic(slots []slot) traffic {
	t := traffic{Step: slotLength, Total: sumOf(slots)}
	var took spread
	var throughput, times []column
	for i := range slots {
		s := &slots[i]
		took.merge(&s.took)
		throughput = append(throughput, outcomeColumn(stamp(s.begin()), sumOf(slots[i:i+1])))
		times = append(times, timeColumn(stamp(s.begin()), s.took.under(0.5), s.took.under(0.95)))
	}
	t.P50 = took.under(0.5)
	t.P95 = took.under(0.95)
	const length = slotCount * slotLength
	t.Throughput = newChart(throughput, length, false, outcomeColumn("Jobs in the last "+span(length), t.Total).Text+".")
	t.Time = newChart(times, length, true, timeColumn("Handler time in the last "+span(length), t.P50, t.P95).Text+".")
	return t
}

// sumOf returns the outcomes of all slots.
func sumOf(slots []slot) (n control.Counts) {
	for i := range slots {
		n.Completed += int64(slots[i].handled)
		n.Snoozed += int64(slots[i].snoozed)
		n.Retried += int64(slots[i].retried)
		n.DeadLettered += int64(slots[i].failed)
	}
	return n
}
