package settleui

import (
	"context"
	"net/http"
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/outbox"
)

// outboxes returns one outbox for each table: those of the options, of the runtime's relays, and of the other
// relays that are running on the database of a queue table.
func (h *handler) outboxes() []*outbox.Box {
	all := slices.Clone(h.options.Outboxes)
	if h.rt == nil {
		return all
	}
	var relayed []*outbox.Box
	for _, service := range h.rt.AddedServices() {
		if relay, ok := service.(*outbox.Relay); ok && relay != nil && relay.Box != nil && relay.Box.Database() != nil {
			relayed = append(relayed, relay.Box)
		}
	}
	for _, table := range h.options.Tables {
		if db, ok := table.(outbox.DB); ok && db.Database() != nil {
			relayed = append(relayed, outbox.Relayed(db)...)
		}
	}
	for _, box := range relayed {
		if !slices.ContainsFunc(all, func(other *outbox.Box) bool { return other.Place() == box.Place() }) {
			all = append(all, box)
		}
	}
	return all
}

// relayError returns the current error of this process's relay of an outbox, or else the one that any relay has
// stored in the oldest record.
func (h *handler) relayError(ctx context.Context, box *outbox.Box) (string, error) {
	name := (&outbox.Relay{Box: box}).Name()
	for _, s := range h.services() {
		if s.Source == name && s.Err != nil {
			return s.Err.Error(), nil
		}
	}
	ctx, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	text, err := box.SendError(ctx)
	return h.sees.cause(text), err
}

// outboxCard is one outbox on its page.
type outboxCard struct {
	summary
	Figures       []figure
	Dead, Letters string
	RelayError    string
}

func (h *handler) showOutboxes(w http.ResponseWriter, r *http.Request) {
	view := struct {
		frame
		Boxes []outboxCard
	}{frame: h.frame("Outbox", r)}
	for _, box := range h.outboxes() {
		s := summarize(r.Context(), outboxQueue(box))
		d := s.depth
		relayError, err := h.relayError(r.Context(), box)
		if err != nil && s.Err == "" {
			s.Err = err.Error()
		}
		view.Boxes = append(view.Boxes, outboxCard{
			summary: s, Dead: optional(d.Dead), Letters: s.DeadList(), RelayError: cut(relayError, evidenceSize),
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
