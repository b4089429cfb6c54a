package settleui

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// parallelCounts limits the queues that one request counts concurrently, so that it leaves
// connections for the workers.
const parallelCounts = 4

// overview is the first page: the list of queues, and a card for each subscription.
type overview struct {
	frame
	States     []string
	Queues     []summary
	Cards      []card
	Shared     bool // shared control is configured
	HasBrokers bool
	Errs       []error
}

// card is one subscription of this process.
type card struct {
	settle.Status
	Anchor, Form string
	Label        string
	Traffic      traffic
	Depth        []figure
	Dead         string // the number of dead letters; empty if it is unknown
	Letters      string // the address of the dead letters; empty without a dead-letter queue
	Button       string // "pause", "resume" or empty
}

// figure is a named value. Text is empty if the server does not report it.
type figure struct{ Name, Text string }

func (h *handler) showOverview(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), 2*listTimeout)
	defer cancel()
	view := overview{frame: h.frame("Queues", r), Shared: h.control() != nil}
	for _, state := range sqlq.JobStates() {
		view.States = append(view.States, title(string(state)))
	}
	var shared []control.Queue
	var sharedErr error
	var asking sync.WaitGroup
	if view.Shared {
		asking.Go(func() { shared, sharedErr = h.sharedQueues(ctx) })
	}
	queues, errs := h.queues(ctx)
	summaries, slots := make([]summary, len(queues)), make(chan struct{}, parallelCounts)
	for i, q := range queues {
		asking.Go(func() {
			if q.jobs != nil {
				slots <- struct{}{}
				defer func() { <-slots }()
			}
			summaries[i] = summarizeWithDepth(ctx, q)
		})
	}
	asking.Wait()
	if view.Errs = errs; sharedErr != nil {
		view.Errs = append(view.Errs, sharedErr)
	}
	for _, s := range summaries {
		if s.sub != nil {
			view.Cards = append(view.Cards, h.card(s, &view))
		}
		if view.Shared && sharedErr == nil {
			s.Pause = new(sharedPause)
			if i := slices.IndexFunc(shared, func(c control.Queue) bool { return c.Name == s.Label }); i >= 0 {
				s.Pause, s.Limits = pauseOf(shared[i]), len(shared[i].Limits)
			}
		}
		view.Queues, view.HasBrokers = append(view.Queues, s), view.HasBrokers || s.IsBroker()
	}
	h.render(w, http.StatusOK, "overview", view)
}

// summarizeWithDepth also reads the depth of a subscribed table, which has the age of its backlog.
func summarizeWithDepth(ctx context.Context, q queue) summary {
	s := summarize(ctx, q)
	if q.jobs != nil && s.Err == "" {
		s.depth, _ = q.depth(ctx) // the card then omits these figures
	}
	return s
}

func (h *handler) card(s summary, view *overview) card {
	c := card{Status: s.sub.Status(), Anchor: s.Anchor, Label: s.Label, Form: s.Form(), Traffic: newTraffic(h.recorder.last(s.Name, time.Now()))}
	switch {
	case !view.MayChange:
	case c.PauseAsked:
		c.Button = "resume"
	case !view.Shared: // otherwise the button is in the list of queues
		c.Button = "pause"
	}
	if s.deadLetter != "" {
		c.Letters, c.Dead = s.Form(), optional(s.depth.Dead)
	}
	switch d := s.depth; {
	case d == settle.Depth{}:
	case d.Unsettled != nil:
		c.Depth = []figure{{"Backlog", optional(d.Unsettled)}, oldest(d)}
	default:
		c.Depth = []figure{oldest(d)} // the list of queues has the counts
	}
	return c
}

func oldest(d settle.Depth) figure {
	if d.Age == nil {
		return figure{Name: "Oldest"}
	}
	return figure{"Oldest", span(*d.Age)}
}

// Says returns the state in words. Since is the start of the state, not of a wait within it.
func (c card) Says() string {
	switch {
	case c.State == settle.StatePaused && c.Err != nil:
		return "paused after errors"
	case c.State == settle.StatePaused && c.SharedPause:
		return "paused in all processes"
	}
	return c.State.String()
}

// Doing returns the wait or transition that is under way, or "".
func (c card) Doing() string {
	switch asked := c.PauseAsked || c.SharedPause; {
	case c.State == settle.StateOpen && asked:
		return "pausing: " + many(c.InWork, "message") + " in flight"
	case c.State == settle.StatePaused && c.Err == nil && !asked:
		return "resuming"
	case c.State == settle.StateOpen && c.Limited:
		return "waiting for a limit"
	}
	return ""
}
