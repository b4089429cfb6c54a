package settleui

import (
	"context"
	"net/http"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// fleet is the state of all processes, as one request has read it from shared control.
type fleet struct {
	control.Fleet
	Known  bool // false without shared control, or if the read failed
	Alerts []alert
}

// alert is something that needs attention, with the link to its evidence.
type alert struct {
	control.Attention
	Evidence, Address string
}

// readFleet reads the workers and what needs attention. The depths of the counted queues keep the
// result current when no worker reports.
func (h *handler) readFleet(ctx context.Context, counted []summary, overdue []string) (f fleet, err error) {
	if h.control() == nil {
		return f, nil
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	o := control.FleetOptions{Depths: make(map[string]settle.Depth), Overdue: overdue}
	queues := make(map[string]queue)
	for _, s := range counted {
		queues[s.Label] = s.queue
		if s.depth != (settle.Depth{}) {
			o.Depths[s.Label] = s.depth
		}
	}
	f.Fleet, err = h.control().Fleet(ctx, o)
	f.Known = err == nil
	for _, a := range f.Attention {
		f.Alerts = append(f.Alerts, newAlert(a, queues[a.Queue]))
	}
	return f, err
}

// newAlert links a to its evidence. q is zero if this process cannot list the queue.
func newAlert(a control.Attention, q queue) alert {
	switch {
	case a.Kind == control.AttentionOverdue:
		return alert{a, "Schedules", address{View: "schedules"}.String()}
	case a.Kind == control.AttentionPaused:
		return alert{a, "Pause and limits", address{View: "limits", Queue: a.Queue}.String()}
	case a.Kind == control.AttentionDeadLetters && q.deadLetter != "":
		return alert{a, "Dead letters", q.listOf(sqlq.JobDead)}
	case a.Kind == control.AttentionDeadLetters, a.Kind == control.AttentionGrowing:
		return alert{a, "History", address{View: "history", Queue: a.Queue}.String()}
	}
	return alert{a, "Workers", address{View: "workers", Queue: a.Queue}.String()}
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
	case slices.ContainsFunc(f.Workers, consumes):
		s.Class = "open"
		s.Text = "active"
	case f.health(q.Name).Processes > 0:
		s.Class = "paused"
		s.Text = "not consuming"
	case slices.ContainsFunc(f.Alerts, func(a alert) bool { return a.Queue == q.Name && a.Kind == control.AttentionNoWorkers }):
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
	f, err := h.readFleet(r.Context(), counted, nil)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	if at.Queue != "" {
		f.only(at.Queue)
	}
	f.Alerts = slices.DeleteFunc(f.Alerts, func(a alert) bool { return at.Queue == "" && a.Evidence != "Workers" })
	h.render(w, http.StatusOK, "workers", struct {
		frame
		fleet
		Queue string
	}{h.frame("Workers", r), f, at.Queue})
}
