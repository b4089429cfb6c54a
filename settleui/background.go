package settleui

import (
	"context"
	"net/http"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/schedule"
)

// backlog is one outbox on its page.
type backlog struct {
	summary
	Figures       []figure
	Dead, Letters string
}

func (h *handler) showOutboxes(w http.ResponseWriter, r *http.Request) {
	view := struct {
		frame
		Boxes []backlog
	}{frame: h.frame("Outbox", r)}
	for _, box := range h.options.Outboxes {
		s := summarize(r.Context(), outboxQueue(box))
		d := s.depth
		view.Boxes = append(view.Boxes, backlog{
			summary: s, Dead: optional(d.Dead), Letters: s.DeadList(),
			Figures: []figure{{"Ready", optional(d.Ready)}, {"Sending", optional(d.InWork)}, {"Delayed", optional(d.Delayed)}, oldest(d)},
		})
	}
	h.render(w, http.StatusOK, "outbox", view)
}

func (h *handler) showSchedules(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	view := struct {
		frame
		Entries []schedule.Status
		Errs    []error
	}{frame: h.frame("Schedules", r)}
	for _, scheduler := range h.options.Schedulers {
		entries, err := scheduler.Status(ctx)
		if view.Entries = append(view.Entries, entries...); err != nil {
			view.Errs = append(view.Errs, err)
		}
	}
	h.render(w, http.StatusOK, "schedules", view)
}

func (h *handler) services() []settle.Status {
	if h.rt == nil {
		return nil
	}
	return h.rt.Services()
}

func (h *handler) showServices(w http.ResponseWriter, r *http.Request) {
	h.render(w, http.StatusOK, "services", struct {
		frame
		Services []settle.Status
	}{h.frame("Services", r), h.services()})
}
