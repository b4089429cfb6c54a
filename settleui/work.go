package settleui

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/reason"
)

const (
	patience  = time.Second      // how long a POST waits, so that what is quick is done when the answer comes
	showsDone = 10 * time.Minute // how long the page tells of what was done
)

// work is what somebody asked for with the dead letters of one place. It goes on when its browser has gone; if the process ends it
// ends too, which loses nothing.
type work struct {
	place  string
	does   string // "send back" or "delete"
	total  int    // 0: not known
	cancel context.CancelFunc
	done   chan struct{} // closed when it has ended

	mu     sync.Mutex // guards what follows
	result deadletter.Result
	err    error
	ended  time.Time
}

// startWork sends back or deletes what the address shows: a letter, a reason, or all.
func (h *handler) startWork(w http.ResponseWriter, r *http.Request, reg registration, at address, does string) {
	q, err := h.deadLetters(reg)
	if err != nil {
		h.refuse(w, r, http.StatusNotFound, err.Error())
		return
	}
	var filter deadletter.Filter
	what := "all"
	switch {
	case at.Letter != "":
		filter.IDs, what = []string{at.Letter}, "id "+at.Letter
	case at.Known:
		filter.Cause, what = reason.Part(at.Reason), "cause "+strconv.Quote(at.Reason)
		filter.Only = func(l *deadletter.Letter) bool { return reason.Of(l.Cause) == at.Reason }
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	made := &work{place: q.Name(), does: does, cancel: cancel, done: make(chan struct{})}
	made.total, _ = strconv.Atoi(r.PostFormValue("total"))
	if !h.begin(made) {
		cancel()
		h.refuse(w, r, http.StatusConflict, "A redrive or deletion is already running on this dead-letter queue. Wait for it, or stop it.")
		return
	}
	go func() {
		defer cancel()
		do := deadletter.SendBack
		if does == "delete" {
			do = deadletter.Delete
		}
		result, err := do(ctx, q, filter, deadletter.Options{Preview: 1, Progress: made.tell})
		made.end(result, err)
		h.logger().InfoContext(ctx, "dead letters changed from web UI", "place", made.place, "asked", does, "letters", what,
			"done", result.Done, "refused", result.Refused, "error", err)
	}()
	h.showEnd(w, r, reg, made)
}

// begin makes w the work at its place. It reports false if another goes on there.
func (h *handler) begin(w *work) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if before := h.works[w.place]; before != nil && !before.hasEnded() {
		return false
	}
	h.works[w.place] = w
	return true
}

func (h *handler) stopWork(w http.ResponseWriter, r *http.Request, reg registration) {
	made := h.workOf(reg)
	if made == nil {
		redirect(w, address{Source: reg.Key}.String())
		return
	}
	made.cancel()
	h.showEnd(w, r, reg, made)
}

// showEnd leads to the letters if the work ends soon, else to its progress.
func (h *handler) showEnd(w http.ResponseWriter, r *http.Request, reg registration, made *work) {
	select {
	case <-made.done:
	case <-time.After(patience):
	case <-r.Context().Done():
	}
	redirect(w, address{Source: reg.Key, Working: !made.hasEnded()}.String())
}

// workOf returns the newest work at the dead letters of a registration; nil if there was none.
func (h *handler) workOf(reg registration) *work {
	q, err := h.deadLetters(reg)
	if err != nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.works[q.Name()]
}

// progress is the view of work that goes on.
type progress struct {
	frame
	report
	Form string
}

func (h *handler) showWork(w http.ResponseWriter, r *http.Request, reg registration) {
	made := h.workOf(reg)
	if made == nil || made.hasEnded() {
		redirect(w, address{Source: reg.Key}.String())
		return
	}
	view := progress{frame: h.frame("In progress", r), report: made.report(), Form: address{Source: reg.Key}.String()}
	view.Working = true
	h.render(w, http.StatusOK, "work", view)
}

// lastWork returns what the list of letters tells of the newest work; nil if that is long ago.
func (h *handler) lastWork(place string) *report {
	h.mu.Lock()
	made := h.works[place]
	h.mu.Unlock()
	if made == nil {
		return nil
	}
	told := made.report()
	if !told.Ended.IsZero() && time.Since(told.Ended) > showsDone {
		return nil
	}
	return &told
}

func (w *work) tell(r deadletter.Result) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.result = r
}

func (w *work) end(r deadletter.Result, err error) {
	w.mu.Lock()
	w.result, w.err, w.ended = r, err, time.Now()
	w.mu.Unlock()
	close(w.done)
}

func (w *work) hasEnded() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}

// report is how work goes, or went.
type report struct {
	Did      string // "redriven" or "deleted"
	Place    string
	Total    int
	Done     int
	Refused  int
	Refusals []refusal
	Err      string
	Ended    time.Time // zero while it goes on
}

// refusal is why letters stay.
type refusal struct {
	Why   string
	Count int
}

func (w *work) report() report {
	w.mu.Lock()
	defer w.mu.Unlock()
	r := report{Did: "redriven", Place: w.place, Total: w.total, Done: w.result.Done, Refused: w.result.Refused, Ended: w.ended}
	if w.does == "delete" {
		r.Did = "deleted"
	}
	switch {
	case errors.Is(w.err, context.Canceled):
		r.Err = "Stopped before completion."
	case w.err != nil:
		r.Err = w.err.Error()
	}
	at := make(map[string]int)
	for _, one := range w.result.Refusals {
		why := one.Err.Error()
		i, ok := at[why]
		if !ok {
			i = len(r.Refusals)
			at[why] = i
			r.Refusals = append(r.Refusals, refusal{Why: why})
		}
		r.Refusals[i].Count++
	}
	return r
}
