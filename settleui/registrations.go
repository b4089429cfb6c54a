package settleui

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
)

// depthTimeout is how long the page waits for a server to say how much it has.
const depthTimeout = 2 * time.Second

// overview is the first view: every registration.
type overview struct {
	frame
	Registrations []card
}

// card is one registration on it.
type card struct {
	registration
	settle.Status
	Broker, Queue string // the name in two parts
	Traffic       traffic
	Depth         []figure
	DepthErr      string
	Dead          string // how many dead letters there are; empty if that is not known
	Letters       string // the address of the dead letters; empty if there are none to look at
	MayChange     bool
}

// figure is a number with its name. Text is empty if the server does not tell it.
type figure struct{ Name, Text string }

func (h *handler) showRegistrations(w http.ResponseWriter, r *http.Request) {
	regs := h.registrations()
	view := overview{frame: h.frame("Queues", r), Registrations: make([]card, len(regs))}
	ctx, cancel := context.WithTimeout(r.Context(), depthTimeout)
	defer cancel()
	var asking sync.WaitGroup
	for i, reg := range regs {
		asking.Go(func() { view.Registrations[i] = h.card(ctx, reg, view.MayChange) })
	}
	asking.Wait()
	h.render(w, http.StatusOK, "registrations", view)
}

func (h *handler) card(ctx context.Context, reg registration, mayChange bool) card {
	c := card{registration: reg, Status: reg.Status(), Traffic: newTraffic(h.recorder.last(reg.Name, time.Now())), MayChange: mayChange}
	c.Broker, c.Queue = parts(reg.Name)
	if reg.DeadLetter() != "" {
		c.Letters = address{Source: reg.Key}.String()
	}
	depth, err := reg.Depth(ctx)
	if err != nil {
		if !errors.Is(err, errors.ErrUnsupported) {
			c.DepthErr = err.Error()
		}
		return c
	}
	count := func(name string, n *int) figure {
		if n == nil {
			return figure{Name: name}
		}
		return figure{name, number(*n)}
	}
	oldest := figure{Name: "Oldest"}
	if depth.Age != nil {
		oldest.Text = span(*depth.Age)
	}
	if depth.Unsettled != nil {
		c.Depth = []figure{count("Backlog", depth.Unsettled), oldest}
	} else {
		c.Depth = []figure{count("Ready", depth.Ready), count("Delayed", depth.Delayed), oldest}
	}
	c.Dead = count("", depth.Dead).Text
	return c
}

// parts divides the name of a source: what comes before the first colon is its broker.
func parts(name string) (broker, queue string) {
	broker, queue, ok := strings.Cut(name, ": ")
	if !ok {
		return "", name
	}
	return broker, queue
}

// Says is the state in words.
func (c card) Says() string {
	switch {
	case c.State == settle.StateOpen && c.PauseAsked:
		return "pausing: " + many(c.InWork, "message") + " running"
	case c.State == settle.StatePaused && c.Err != nil:
		return "paused after errors"
	case c.State == settle.StatePaused && !c.PauseAsked:
		return "resuming"
	case c.Limited:
		return "open, rate limited"
	default:
		return c.State.String()
	}
}

// pause pauses a registration. What its handlers have in work may take long: the page says so rather than waiting for it.
func (h *handler) pause(r *http.Request, reg registration) {
	ctx, cancel := context.WithTimeout(r.Context(), time.Second)
	defer cancel()
	_ = reg.Pause(ctx) // an error says that handlers still run
	h.logger().InfoContext(r.Context(), "subscription paused from web UI", "source", reg.Name)
}
