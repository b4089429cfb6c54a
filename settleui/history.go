package settleui

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq/control"
)

var spans = []control.Span{control.Hour, control.Day, control.Week}

// historyPage is the history of one queue over all processes.
type historyPage struct {
	frame
	fleet
	control.History
	Health                         control.QueueHealth
	Counted                        time.Time // see summary.Counted
	Estimate                       string    // of a backlog that Health has not counted to its end
	EstimateErr                    error
	Span                           control.Span
	Spans                          []control.Span
	Backlog, Age, Throughput, Time chart
}

func (h *handler) showHistory(w http.ResponseWriter, r *http.Request, at address) {
	view := historyPage{frame: h.frame("History", r), Span: cmp.Or(control.Span(at.Span), control.Hour), Spans: spans}
	if !slices.Contains(spans, view.Span) {
		h.fail(w, r, inputError{fmt.Errorf("unknown span %q: use one of %v", cut(at.Span, excerptSize), spans)})
		return
	}
	counted, _, _ := h.summaries(r.Context(), at.Queue, summarizeDepth) // the overview reports unreadable tables
	var err error
	view.fleet, err = h.readFleet(r.Context(), counted, findings{})
	if at.Queue == "" && len(view.Queues) > 0 {
		at.Queue = view.Queues[0].Name
	}
	if i := slices.IndexFunc(counted, func(s summary) bool { return s.Label == at.Queue }); i >= 0 {
		if view.health(at.Queue).Sampled.Equal(view.Now) {
			view.Counted = counted[i].Counted
		}
		view.estimate(r.Context(), counted[i])
	}
	if err == nil && at.Queue != "" {
		err = view.load(r.Context(), h.control(), at.Queue)
	}
	if err != nil {
		h.fail(w, r, err)
		return
	}
	h.render(w, http.StatusOK, "history", view)
}

// estimate sets Estimate if it is available in time.
func (p *historyPage) estimate(ctx context.Context, s summary) {
	ctx, cached := countcache.AllowUntil(ctx, time.Now().Add(2*countWait))
	n, err := triage.EstimateFromDepth(ctx, s.jobs, s.depth)
	p.EstimateErr = err
	if n > 0 {
		p.Estimate = approximate(n)
		p.Counted = cached.Oldest()
	}
}

// load reads the history of a queue and draws its charts.
func (p *historyPage) load(ctx context.Context, ctl *control.Control, name string) error {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	all, err := ctl.History(ctx, p.Span, control.Exactly(name))
	if err != nil {
		return err
	}
	p.only(name)
	p.History = all[0]
	p.Health = p.health(name)
	if last := &p.Points[len(p.Points)-1]; last.Backlog == nil && !p.Health.Sampled.Before(last.Start) {
		// Use the sample that this request has just taken.
		last.Backlog = p.Health.Backlog
		last.Age = p.Health.Age
	}
	var backlog, age, throughput, times []column
	for _, at := range p.Points {
		when := stamp(at.Start)
		backlog = append(backlog, sampleColumn(when, "half", at.Backlog, number))
		age = append(age, sampleColumn(when, "retried", at.Age, span))
		throughput = append(throughput, outcomeColumn(when, at.Counts))
		times = append(times, timeColumn(when, at.P50, at.P95))
	}
	length := time.Duration(len(p.Points)) * p.Step
	last := " in the last " + string(p.Span)
	p.Backlog = newChart(backlog, length, false, "Backlog"+last+". Now "+cmp.Or(optional(p.Health.Backlog), "unknown")+", "+p.Health.Trend.String()+".")
	p.Age = newChart(age, length, true, "Age of the oldest ready job"+last+".")
	p.Throughput = newChart(throughput, length, false, outcomeColumn("Jobs"+last, p.Total).Text+".")
	p.Time = newChart(times, length, true, timeColumn("Handler time"+last, p.P50, p.P95).Text+".")
	return nil
}

// sampleColumn returns the column of a measurement, or a gap if none was taken.
func sampleColumn[T int | time.Duration](when, kind string, value *T, format func(T) string) column {
	if value == nil {
		return column{Gap: true}
	}
	return column{Text: when + ": " + format(*value), Parts: []part{{Kind: kind, value: float64(*value)}}}
}
