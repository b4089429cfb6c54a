package settleui

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/countcache"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// parallelCounts limits the queues that one request counts concurrently, so that it leaves
// connections for the workers.
const parallelCounts = 4

// overview is the first page: what needs attention, the queues, and a card for each subscription.
type overview struct {
	frame
	fleet
	States      []string
	Rows        []summary
	Cards       []card
	Shared      bool // shared control is configured
	HasBrokers  bool
	HasActivity bool
	Errs        []error  // what could not be read
	Unchecked   []string // what this configuration cannot check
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
	var found findings
	var asking sync.WaitGroup
	if view.Shared {
		asking.Go(func() { shared, sharedErr = h.sharedQueues(ctx) })
	}
	asking.Go(func() { found = h.checkBackground(ctx) })
	view.Rows, view.Errs = h.summaries(ctx, "", summarizeWithDepth)
	backlogs := h.checkBacklogs(r.Context(), view.Rows)
	asking.Wait()
	found.add(backlogs)
	found.survey = true
	var fleetErr error
	view.fleet, fleetErr = h.readFleet(r.Context(), view.Rows, found)
	found.fail("Other processes", cmp.Or(sharedErr, fleetErr))
	view.Errs = append(view.Errs, found.errs...)
	for _, q := range view.Queues { // such as the broker queues of other services
		if !slices.ContainsFunc(view.Rows, func(s summary) bool { return s.Label == q.Name }) {
			view.Rows = append(view.Rows, summary{queue: queue{Label: q.Name}})
		}
	}
	for i := range view.Rows {
		s := &view.Rows[i]
		if s.sub != nil {
			view.Cards = append(view.Cards, h.card(*s, &view))
		}
		if shared != nil || view.Known {
			q := control.Queue{Name: s.Label}
			if i := slices.IndexFunc(shared, func(c control.Queue) bool { return c.Name == s.Label }); i >= 0 {
				q = shared[i]
			}
			s.Pause = view.status(q)
			s.Limits = len(q.Limits)
			s.Health = view.health(s.Label)
		}
		s.Activity = h.activity(*s, &view.fleet)
		view.HasActivity = view.HasActivity || view.Shared || s.Activity.Chart != nil
		view.HasBrokers = view.HasBrokers || s.Key != "" && s.IsBroker()
	}
	view.Unchecked = view.unchecked()
	h.render(w, http.StatusOK, "overview", view)
}

// summaries reads the queues concurrently, and accepts cached counts. If label is not empty, it reads
// only that queue.
func (h *handler) summaries(ctx context.Context, label string, read func(context.Context, queue) summary) ([]summary, []error) {
	ctx, cancel := context.WithTimeout(ctx, 2*listTimeout)
	defer cancel()
	queues, errs := h.queues(ctx)
	queues = slices.DeleteFunc(queues, func(q queue) bool { return label != "" && q.Label != label })
	all := make([]summary, len(queues))
	slots := make(chan struct{}, parallelCounts)
	var asking sync.WaitGroup
	for i, q := range queues {
		asking.Go(func() {
			if q.jobs != nil {
				slots <- struct{}{}
				defer func() { <-slots }()
			}
			ctx, cached := countcache.Allow(ctx)
			all[i] = read(ctx, q)
			all[i].Counted = cached.Oldest()
		})
	}
	asking.Wait()
	return all, errs
}

// summarizeDepth reads only the depth, which stays zero after an error.
func summarizeDepth(ctx context.Context, q queue) summary {
	s := summary{queue: q}
	s.readDepth(ctx)
	return s
}

// summarizeWithDepth also reads the depth of a table, which has the age of its backlog.
func summarizeWithDepth(ctx context.Context, q queue) summary {
	s := summarize(ctx, q)
	if q.jobs != nil {
		s.readDepth(ctx)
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
		c.Letters = s.Form()
		c.Dead = optional(s.depth.Dead)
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
