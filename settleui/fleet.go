package settleui

import (
	"context"
	"net/http"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/triage"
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
		f.Fleet, err = h.readReports(ctx, counted, h.facts(found, true))
		f.Known = err == nil
	}
	if !f.Known {
		o := h.facts(found, false)
		for _, s := range counted {
			if s.sub == nil { // otherwise the runtime judges the queue, and knows its limits
				s.addDepth(&o)
			}
		}
		f.Fleet = control.Assess(o)
	}
	f.uncounted = triage.HideOldFigures(&f.Fleet)
	queues := make(map[string]summary)
	for _, s := range slices.Backward(counted) {
		queues[s.Label] = s
	}
	for _, a := range f.Attention {
		if !repeatsRelay(a, f.Attention) {
			f.Alerts = append(f.Alerts, h.newAlert(a, queues[a.Queue]))
		}
	}
	return f, err
}

// repeatsRelay reports whether a is about an outbox whose relay has an item too, with better evidence.
func repeatsRelay(a control.Attention, all []control.Attention) bool {
	return a.Kind == control.AttentionService && slices.ContainsFunc(all, func(other control.Attention) bool { return other.Name == a.Name+": relay" })
}

// facts returns what this process knows apart from depths.
func (h *handler) facts(found findings, reported bool) control.FleetOptions {
	return control.FleetOptions{
		Depths: make(map[string]settle.Depth), Consumers: make(map[string]int), Overdue: found.overdue,
		Attention: slices.Concat(h.localAttention(reported), found.attention),
	}
}

// readReports reads the control table. A cached depth would distort the trend of a queue whose workers
// record current ones, so it is used only for a queue without a live worker.
func (h *handler) readReports(ctx context.Context, counted []summary, o control.FleetOptions) (control.Fleet, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	for _, s := range counted {
		if s.Counted.IsZero() {
			s.addDepth(&o)
		}
	}
	f, err := h.control().Fleet(ctx, o)
	current := len(o.Depths)
	for _, s := range counted {
		if q := (fleet{Fleet: f}).health(s.Label); q.Processes == 0 || q.Backlog == nil {
			s.addDepth(&o)
		}
	}
	if err != nil || len(o.Depths) == current {
		return f, err
	}
	return h.control().Fleet(ctx, o)
}

// addDepth adds what the server has reported about the queue.
func (s summary) addDepth(o *control.FleetOptions) {
	if s.depth != (settle.Depth{}) {
		o.Depths[s.Label] = s.depth
	}
	if s.details.Consumers != nil {
		o.Consumers[s.Label] = *s.details.Consumers
	}
}

// has reports whether a queue has an item of the given kind.
func (f fleet) has(name string, kind control.AttentionKind) bool {
	return slices.ContainsFunc(f.Alerts, func(a alert) bool { return a.Queue == name && a.Kind == kind })
}

// health returns the state of one queue, which is zero if nothing is recorded about it.
func (f fleet) health(name string) control.QueueHealth {
	if i := slices.IndexFunc(f.Queues, func(q control.QueueHealth) bool { return q.Name == name }); i >= 0 {
		return f.Queues[i]
	}
	return control.QueueHealth{}
}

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
	case f.has(q.Name, control.AttentionStalled):
		s.Class = "lost"
		s.Text = "stalled"
	case slices.ContainsFunc(f.Workers, consumes):
		s.Class = "open"
		s.Text = "active"
	case f.health(q.Name).Processes > 0:
		s.Class = "paused"
		s.Text = "not consuming"
	case f.has(q.Name, control.AttentionNoWorkers):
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
	counted, _ := h.summaries(r.Context(), at.Queue, summarizeDepth) // the overview reports unreadable tables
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
