package settleui

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/sqlq/control"
)

// rateSlots is the number of slots that a failure rate covers. It matches QueueHealth.Recent.
const rateSlots = int(5 * time.Minute / slotLength)

// activity is the recent past of a queue, for its row in the overview.
type activity struct {
	Oldest      string // empty if it is unknown
	FailureRate string // empty if no attempt has ended
	Failing     bool   // the failures need attention
	Chart       *chart // the outcomes; nil if nothing records them
	Backlog     string // the SVG path of the backlog, on its own scale

	age         time.Duration // Oldest and FailureRate, for sorting
	failureRate float64
}

// activity describes a queue in all processes, or else in this one.
func (h *handler) activity(s summary, f *fleet) (a activity) {
	if age := cmp.Or(s.depth.Age, s.Health.Age); age != nil {
		a.age = *age
		a.Oldest = span(*age)
	}
	points := f.Points[s.Label]
	recent := s.Health.Recent
	if s.sub != nil && s.Health.Processes == 0 {
		slots := h.recorder.last(s.Name, time.Now())
		recent = sumOf(slots[slotCount-rateSlots:])
		points = nil
		for i := range slots {
			points = append(points, control.Point{Start: slots[i].begin(), Counts: sumOf(slots[i : i+1])})
		}
	}
	if recent.Completed+recent.Dropped+recent.Retried+recent.DeadLettered > 0 {
		a.failureRate = recent.FailureRate()
		a.FailureRate = percent(a.failureRate)
		a.Failing = f.has(s.Label, symptom.FailingJobs) || f.has(s.Label, symptom.Breaker)
	}
	if len(points) < 2 {
		return a
	}
	var columns []column
	for _, p := range points {
		columns = append(columns, outcomeColumn(stamp(p.Start), p.Counts))
	}
	length := time.Duration(len(points)) * points[1].Start.Sub(points[0].Start)
	a.Chart = new(newChart(columns, length, false, "Activity of "+s.Label+" in the last "+span(length)))
	a.Backlog = backlogPath(points)
	return a
}

// backlogPath draws a line that has a gap wherever nothing was recorded.
func backlogPath(points []control.Point) string {
	most := 10 // a few waiting jobs are not a peak
	for _, p := range points {
		most = max(most, *cmp.Or(p.Backlog, new(0)))
	}
	var path strings.Builder
	width := chartWidth / float64(len(points))
	for i, p := range points {
		if p.Backlog == nil {
			continue
		}
		command := "L"
		if i == 0 || points[i-1].Backlog == nil {
			command = "M"
		}
		y := chartHeight - chartHeight**p.Backlog/most
		fmt.Fprintf(&path, "%s%.0f %dh1", command, (float64(i)+0.5)*width, y)
	}
	return path.String()
}
