package settleui

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// parallelCounts limits the queues that one request counts concurrently, so that it leaves
// connections for the workers. It does not apply to depths that share their statements.
const parallelCounts = 4

const (
	cardsShown = 4 // a page with more subscriptions links to their cards
	unfolded   = 6 // the items of a folded list that are shown
)

// folded is a list of which a page shows the start, and the rest on request.
type folded[T any] struct{ Shown, Rest []T }

func fold[T any](all []T) folded[T] {
	n := min(len(all), unfolded)
	return folded[T]{all[:n], all[n:]}
}

// overview is the first page: what needs attention, the queues, and a card for each subscription.
type overview struct {
	frame
	fleet
	queueList
	omissions
	At          address
	States      []string
	Orders      []string
	Cards       []card
	Causes      []pageLink // the tables whose queues have failures, grouped by cause
	LinksCards  bool       // the rows link to the cards, which are too many to show
	Shared      bool       // shared control is configured
	HasBrokers  bool
	HasActivity bool
	Errs        folded[error]  // what could not be read
	Unchecked   folded[string] // what this configuration cannot check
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

func (h *handler) showOverview(w http.ResponseWriter, r *http.Request, at address) {
	skip, err := checkQueueList(at)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), 2*listTimeout)
	defer cancel()
	view := overview{frame: h.frame("Queues", r), At: at, Orders: queueOrders(), Shared: h.control() != nil}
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
	all, omitted, errs := h.summaries(ctx, "", summarize)
	view.omissions = omitted
	backlogs := h.checkBacklogs(r.Context(), all)
	asking.Wait()
	found.add(backlogs)
	found.survey = true
	var fleetErr error
	view.fleet, fleetErr = h.readFleet(r.Context(), all, found)
	found.fail("Other processes", cmp.Or(sharedErr, fleetErr))
	errs = append(errs, found.errs...)
	for _, q := range view.Queues { // such as the broker queues of other services
		if !slices.ContainsFunc(all, func(s summary) bool { return s.Label == q.Name }) {
			all = append(all, summary{queue: queue{Label: q.Name}})
		}
	}
	for i := range all {
		s := &all[i]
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
	view.Causes = h.causeLinks(view.Alerts)
	view.Unchecked = fold(view.unchecked(all))
	view.Errs = fold(errs)

	ctx, cancel = context.WithTimeout(r.Context(), 2*listTimeout)
	defer cancel()
	rows := filterQueues(all, at)
	if at.sortsByCount() {
		countTables(ctx, rows)
	}
	sortQueues(rows, at.Sort)
	first := at.overview()
	first.After = ""
	view.Rows, view.listPage = pageOf(rows, first, skip, queuesShown)
	view.Unfiltered = len(all)
	countTables(ctx, view.Rows)
	h.addCards(&view)
	h.render(w, http.StatusOK, "overview", view)
}

// addCards adds the cards of the page's subscriptions, unless they are too many.
func (h *handler) addCards(view *overview) {
	own := slices.DeleteFunc(slices.Clone(view.Rows), func(s summary) bool { return s.sub == nil })
	if view.LinksCards = len(own) > cardsShown && view.At.Queue == ""; view.LinksCards {
		return
	}
	for _, s := range own {
		view.Cards = append(view.Cards, h.card(s, view))
	}
}

// Card returns the address of a page with the card of the queue's subscription, or "" if it has none.
func (q queue) Card() string {
	if q.sub == nil {
		return ""
	}
	return address{Queue: q.Label}.String() + "#" + q.Anchor
}

// cardAddress is like [queue.Card], but prefers the first page.
func (h *handler) cardAddress(q queue) string {
	if len(h.rt.Subscriptions()) <= cardsShown {
		return "?#" + q.Anchor
	}
	return q.Card()
}

// FormOf returns the address that pauses a queue and then returns to this page.
func (v overview) FormOf(s summary) string {
	if s.Key == "" {
		return s.Control()
	}
	to := v.At.overview()
	to.Source = s.Key
	return to.String()
}

// summaries reads the depths of the queues of tables, and calls read for the other queues. It accepts cached counts.
// If label is not empty, it reads only that queue.
func (h *handler) summaries(ctx context.Context, label string, read func(context.Context, queue) summary) ([]summary, omissions, []error) {
	ctx, cancel := context.WithTimeout(ctx, 2*listTimeout)
	defer cancel()
	queues, omitted, errs := h.queues(ctx)
	queues = slices.DeleteFunc(queues, func(q queue) bool { return label != "" && q.Label != label })
	all := make([]summary, len(queues))
	sharing := 0
	for i, q := range queues {
		all[i].queue = q
		if q.sharesDepths() {
			sharing++
		}
	}
	// The database counts only a few large backlogs at a time, so the timeout grows with the number of queues.
	sharedTimeout := depthTimeout * time.Duration(1+(sharing-1)/parallelCounts)
	readEach(ctx, all, queue.sharesDepths, func(ctx context.Context, s *summary) {
		switch {
		case s.sharesDepths():
			s.readDepth(ctx, sharedTimeout)
		case s.jobs != nil:
			s.readDepth(ctx, depthTimeout)
		default:
			*s = read(ctx, s.queue)
		}
	})
	return all, omitted, errs
}

// sharesDepths reports whether concurrent calls of Depth share their statements, on a limited number of connections.
func (q queue) sharesDepths() bool {
	finder, ok := q.jobs.(jobFinder)
	return ok && !finder.Database().OneWriter && !finder.Database().SessionsVary
}

// readEach calls read for the rows concurrently, and notes the age of the cached counts that it used. The queues of
// tables are limited to parallelCounts at a time, unless they are exempt.
func readEach(ctx context.Context, rows []summary, isExempt func(queue) bool, read func(context.Context, *summary)) {
	slots := make(chan struct{}, parallelCounts)
	var asking sync.WaitGroup
	for i := range rows {
		s := &rows[i]
		asking.Go(func() {
			if s.jobs != nil && !isExempt(s.queue) {
				slots <- struct{}{}
				defer func() { <-slots }()
			}
			ctx, cached := countcache.Allow(ctx)
			read(ctx, s)
			if oldest := cached.Oldest(); !oldest.IsZero() && (s.Counted.IsZero() || oldest.Before(s.Counted)) {
				s.Counted = oldest
			}
		})
	}
	asking.Wait()
}

// countTables adds the counts that [handler.summaries] has left out.
func countTables(ctx context.Context, rows []summary) {
	deadline := time.Now().Add(countWait)
	readEach(ctx, rows, func(queue) bool { return false }, func(ctx context.Context, s *summary) {
		if s.jobs != nil && s.Counts == nil {
			counted := summarizeUntil(ctx, s.queue, deadline)
			s.Counts = counted.Counts
			s.Counting = counted.Counting
			s.Err = counted.Err
		}
	})
}

// summarizeDepth reads only the depth, which stays zero after an error.
func summarizeDepth(ctx context.Context, q queue) summary {
	s := summary{queue: q}
	s.readDepth(ctx, depthTimeout)
	return s
}

func (h *handler) card(s summary, view *overview) card {
	c := card{Status: h.sees.status(s.sub.Status()), Anchor: s.Anchor, Label: s.Label, Form: s.Form(), Traffic: newTraffic(h.recorder.last(s.Name, time.Now()))}
	switch {
	case !view.MayChange:
	case c.PauseRequested:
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
	switch asked := c.PauseRequested || c.SharedPause; {
	case c.State == settle.StateOpen && asked:
		return "pausing: " + many(c.InWork, "message") + " in flight"
	case c.State == settle.StatePaused && c.Err == nil && !asked:
		return "resuming"
	case c.State == settle.StateOpen && c.Limited:
		return "waiting for a limit"
	}
	return ""
}
