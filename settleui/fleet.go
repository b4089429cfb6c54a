package settleui

import (
	"context"
	"net/http"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// fleet is the state of all processes, as one request has read it from shared control. Without that, it
// has only the symptoms of this process and what the depths show.
type fleet struct {
	control.Fleet
	Known  bool // false without shared control, or if the read failed
	Alerts []alert

	uncounted []control.QueueHealth // the queues without a current backlog, with their last figures
}

// readFleet reads the workers and what needs attention. The depths of the counted queues keep the
// result current when no worker reports. With an error, it returns what is known without shared control.
func (h *handler) readFleet(ctx context.Context, counted []summary, found findings) (f fleet, err error) {
	if h.control() != nil {
		f.Fleet, err = h.buildReport(ctx, h.control(), counted, found)
		f.Known = err == nil
	}
	if !f.Known {
		f.Fleet, _ = h.buildReport(ctx, nil, counted, found) // only the control table can fail
	}
	h.sees.fleet(&f.Fleet)
	f.uncounted = triage.HideOldFigures(&f.Fleet)
	queues := make(map[string]summary)
	for _, s := range slices.Backward(counted) {
		queues[s.Label] = s
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	for _, a := range f.Attention {
		item := h.newAlert(ctx, a, queues[a.Queue])
		if a.Kind == symptom.Leftover {
			item.explainLeftovers(queues[a.Queue])
		}
		f.Alerts = append(f.Alerts, item)
	}
	return f, err
}

// buildReport passes what this request has read to package triage. ctl may be nil.
func (h *handler) buildReport(ctx context.Context, ctl *control.Control, counted []summary, found findings) (control.Fleet, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	facts := triage.Facts{
		FleetOptions: control.FleetOptions{Depths: make(map[string]settle.Depth), Consumers: make(map[string]int), Attention: found.attention},
		Cached:       make(map[string]settle.Depth), Late: found.overdue, Runtime: h.rt, Survey: found.survey,
	}
	if found.survey {
		facts.Tables = make(map[string]sqlq.Browser)
	}
	for _, s := range counted {
		if found.survey && s.sub == nil {
			facts.Tables[s.Label] = s.jobs
		}
		switch {
		case s.depth == settle.Depth{}:
		case ctl == nil && s.sub != nil: // the runtime judges the queue, and knows its limits
		case s.Counted.IsZero():
			facts.Depths[s.Label] = s.depth
		default:
			facts.Cached[s.Label] = s.depth
		}
		if s.details.Consumers != nil {
			facts.Consumers[s.Label] = *s.details.Consumers
		}
	}
	return triage.Build(ctx, ctl, facts)
}

// AlertLists returns the most urgent problems, and the others.
func (f fleet) AlertLists() folded[alert] { return fold(f.Alerts) }

// has reports whether a queue has an item of the given kind.
func (f fleet) has(name string, kind settle.SymptomKind) bool {
	return slices.ContainsFunc(f.Alerts, func(a alert) bool { return a.Queue == name && a.Kind == kind })
}

// health returns the state of one queue, which is zero if nothing is recorded about it.
func (f fleet) health(name string) control.QueueHealth { return triage.Health(f.Fleet, name) }

// status describes a queue in all processes. A queue is active only if a live worker consumes it.
func (f fleet) status(q control.Queue) *sharedPause {
	s := pauseOf(q)
	consumes := func(w control.Worker) bool {
		return w.State == control.WorkerLive && slices.ContainsFunc(w.Queues, func(wq control.WorkerQueue) bool {
			resuming := wq.State == settle.StatePaused.String() && !wq.Paused && !wq.Breaker // the report predates Resume
			return wq.Name == q.Name && (wq.State == settle.StateOpen.String() || resuming)
		})
	}
	switch {
	case !f.Known:
	case f.has(q.Name, symptom.Stalled):
		s.Class = "lost"
		s.Text = "stalled"
	case slices.ContainsFunc(f.Workers, consumes):
		s.Class = "open"
		s.Text = "active"
	case f.health(q.Name).Processes > 0:
		s.Class = "paused"
		s.Text = "not consuming"
	case f.has(q.Name, symptom.NoWorkers):
		s.Class = "lost"
		s.Text = "no live worker"
	default: // the queue is empty, or a process that does not report is consuming it
		s.Text = "no worker reports"
	}
	return s
}

// only drops the workers and alerts of other queues.
func (f *fleet) only(name string) {
	f.Alerts = slices.DeleteFunc(f.Alerts, func(a alert) bool { return a.Queue != name })
	f.Workers = slices.DeleteFunc(f.Workers, func(w control.Worker) bool {
		return !slices.ContainsFunc(w.Queues, func(q control.WorkerQueue) bool { return q.Name == name })
	})
}

// showWorkers lists all processes, or those of one queue.
func (h *handler) showWorkers(w http.ResponseWriter, r *http.Request, at address) {
	counted, _, _ := h.summaries(r.Context(), at.Queue, summarizeDepth) // the overview reports unreadable tables
	f, err := h.readFleet(r.Context(), counted, findings{})
	if err != nil {
		h.fail(w, r, err)
		return
	}
	if at.Queue != "" {
		f.only(at.Queue)
	}
	f.Alerts = slices.DeleteFunc(f.Alerts, func(a alert) bool { return at.Queue == "" && a.Help.Text != "Workers" })
	h.render(w, http.StatusOK, "workers", struct {
		frame
		fleet
		Queue string
	}{h.frame("Workers", r), f, at.Queue})
}
