package settleui

import (
	"fmt"
	"time"
)

// A chart is drawn on a field of this size, which the browser stretches.
const (
	chartWidth  = 600
	chartHeight = 100
	barWidth    = chartWidth / slotCount
)

// chart is columns of parts that stand on each other, one column a slot.
type chart struct {
	Columns []column // those that have something
	Most    string   // what the highest column reaches
	Text    string   // the chart in words, for who does not see it
}

type column struct {
	Text  string
	Parts []part
}

// part is a rectangle of a column. Kind names its colour.
type part struct {
	Kind       string
	X, Y, W, H float64
	value      float64
}

// newChart draws columns. Each part has its value and kind; the rest is filled in here.
func newChart(columns []column, text string, show func(float64) string) chart {
	var most float64
	for _, c := range columns {
		most = max(most, c.sum())
	}
	drawn := chart{Text: text}
	for i, c := range columns {
		if c.sum() == 0 {
			continue
		}
		top := float64(chartHeight)
		for j := range c.Parts {
			p := &c.Parts[j]
			if p.value == 0 {
				continue
			}
			p.H = max(p.value/most*chartHeight, 1) // one of a thousand is seen too
			top = max(top-p.H, 0)
			p.X, p.Y, p.W = float64(i*barWidth)+1, top, barWidth-2
		}
		drawn.Columns = append(drawn.Columns, c)
	}
	if most > 0 {
		drawn.Most = show(most)
	}
	return drawn
}

func (c *column) sum() (n float64) {
	for _, p := range c.Parts {
		n += p.value
	}
	return n
}

// traffic is what the charts of a source show, and their sums.
type traffic struct {
	Messages, Times          chart
	Handled, Retried, Failed int
	Snoozed                  int
	Half, Nearly             time.Duration // half of the handlers took less, and 95 of 100
}

func newTraffic(slots []slot) traffic {
	var t traffic
	var took spread
	messages, times := make([]column, len(slots)), make([]column, len(slots))
	for i := range slots {
		s := &slots[i]
		t.Handled += s.handled
		t.Retried += s.retried
		t.Failed += s.failed
		t.Snoozed += s.snoozed
		took.merge(&s.took)
		at := s.begin().Format(time.TimeOnly)
		messages[i] = column{
			Text: fmt.Sprintf("%s: %d completed, %d snoozed, %d retried, %d dead", at, s.handled, s.snoozed, s.retried, s.failed),
			Parts: []part{
				{Kind: "handled", value: float64(s.handled)},
				{Kind: "snoozed", value: float64(s.snoozed)},
				{Kind: "retried", value: float64(s.retried)},
				{Kind: "failed", value: float64(s.failed)},
			},
		}
		half, nearly := s.took.under(0.5), s.took.under(0.95)
		times[i] = column{
			Text:  fmt.Sprintf("%s: p50 %s, p95 %s", at, span(half), span(nearly)),
			Parts: []part{{Kind: "half", value: float64(half)}, {Kind: "nearly", value: float64(nearly - half)}},
		}
	}
	t.Half, t.Nearly = took.under(0.5), took.under(0.95)
	minutes := int(slotCount * slotLength / time.Minute)
	t.Messages = newChart(messages,
		fmt.Sprintf("Messages in the last %d minutes: %d completed, %d snoozed, %d retried, %d dead.", minutes, t.Handled, t.Snoozed, t.Retried, t.Failed),
		func(n float64) string { return fmt.Sprintf("%s in %s", number(int(n)), span(slotLength)) })
	t.Times = newChart(times,
		fmt.Sprintf("Handler duration in the last %d minutes: p50 %s, p95 %s.", minutes, span(t.Half), span(t.Nearly)),
		func(n float64) string { return span(time.Duration(n)) })
	return t
}
