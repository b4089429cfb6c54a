package settleui

import (
	"net/http"

	"github.com/settlemq/settle"
)

// outboxCard is one outbox on its page.
type outboxCard struct {
	summary
	Figures       []figure
	Dead, Letters string
}

func (h *handler) showOutboxes(w http.ResponseWriter, r *http.Request) {
	view := struct {
		frame
		Boxes []outboxCard
	}{frame: h.frame("Outbox", r)}
	for _, box := range h.options.Outboxes {
		s := summarize(r.Context(), outboxQueue(box))
		d := s.depth
		view.Boxes = append(view.Boxes, outboxCard{
			summary: s, Dead: optional(d.Dead), Letters: s.DeadList(),
			Figures: []figure{{"Ready", optional(d.Ready)}, {"Running", optional(d.InWork)}, {"Scheduled", optional(d.Delayed)}, oldest(d)},
		})
	}
	h.render(w, http.StatusOK, "outbox", view)
}

func (h *handler) services() (all []settle.Status) {
	if h.rt == nil {
		return nil
	}
	for _, s := range h.rt.Services() {
		all = append(all, h.sees.status(s))
	}
	return all
}

func (h *handler) showServices(w http.ResponseWriter, r *http.Request) {
	h.render(w, http.StatusOK, "services", struct {
		frame
		Services []settle.Status
	}{h.frame("Services", r), h.services()})
}
