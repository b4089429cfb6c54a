package settleui

import (
	"context"
	"crypto/rand"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	patience  = time.Second      // how long a POST waits, so that a quick operation needs no progress page
	showsDone = 10 * time.Minute // how long a list reports a finished operation
	maxWorks  = 100              // finished operations that are remembered
	maxHops   = 8                // redirects that look for the replica that runs an operation
)

// task performs an operation, and calls update with its counts so far.
type task func(ctx context.Context, update func(tally)) error

// tally counts the outcome of a task.
type tally struct {
	total, done, refused int     // total is 0 if it is unknown
	expired              int     // dead letters that a redrive has left
	reasons              []error // for the first of the refused
}

// work is a running or finished operation on jobs or dead letters. It continues when the browser
// leaves. It ends with the process, which loses nothing.
type work struct {
	id     string
	place  string // the Name of the queue or dead-letter queue
	action *action
	total  int // as confirmed; 0 if unknown
	cancel context.CancelFunc
	done   chan struct{} // closed when it has ended

	mu    sync.Mutex // guards the fields below
	tally tally
	err   error
	ended time.Time
}

// startWork applies an action to the jobs or dead letters that the address and the form select.
func (h *handler) startWork(w http.ResponseWriter, r *http.Request, q queue, at address, do string) {
	a, err := q.action(at, strings.TrimSuffix(do, filteredSuffix))
	var run task
	switch {
	case err != nil:
	case q.whole != nil:
		run, err = h.tableTask(r, q, at, a)
	case at.isDead():
		run, err = h.letterTask(r, q, at, a)
	default:
		run, err = jobTask(r, q, at, a)
	}
	if err != nil {
		h.fail(w, r, err)
		return
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	made := &work{id: rand.Text(), place: h.placeOf(q, at), action: a, cancel: cancel, done: make(chan struct{})}
	made.total, _ = strconv.Atoi(r.PostFormValue("total"))
	if !h.begin(made) {
		cancel()
		h.refuse(w, r, http.StatusConflict, "Another operation is running on this queue. Wait for it, or stop it.")
		return
	}
	logger := h.logger().With(workAttrs(r, at, made)...)
	logger.InfoContext(ctx, "operation started from web UI")
	go func() {
		defer close(made.done)
		defer cancel()
		t := made.end(run(ctx, made.update))
		if at.isDead() {
			logger.InfoContext(ctx, "dead letters changed from web UI", "done", t.Done, "refused", t.Refused, "expired", t.Expired, "error", made.err)
		} else {
			logger.InfoContext(ctx, "jobs changed from web UI", "done", t.Done, "refused", t.Refused, "error", made.err)
		}
	}()
	showEnd(w, r, at, made)
}

// workAttrs describes an operation for the audit log.
func workAttrs(r *http.Request, at address, w *work) []any {
	attrs := []any{"operation", w.id, "place", w.place, "asked", w.action.Do}
	switch {
	case !at.isDead():
		attrs = append(attrs, "state", at.State)
	case at.Letter != "":
		attrs = append(attrs, "letters", "id "+at.Letter)
	case at.Known:
		attrs = append(attrs, "letters", "cause "+strconv.Quote(at.Reason))
	case len(r.PostForm["pick"]) > 0 || len(at.filters()) > 0:
		attrs = append(attrs, "letters", "selected")
	default:
		attrs = append(attrs, "letters", "all")
	}
	if ids := r.PostForm["pick"]; len(ids) > 0 {
		attrs = append(attrs, "selected", len(ids), "ids", ids[:min(len(ids), listSize)])
	}
	if at.Due {
		attrs = append(attrs, "due", true)
	}
	if allowsLoss(r) {
		attrs = append(attrs, "allow_loss", true)
	}
	for _, f := range []figure{
		{"type", at.Type},
		{"key", at.Key},
		{"id", at.ID},
		{"text", at.Text},
		{"argument", at.Argument},
		{"cause_id", at.Cause},
		{"queues", at.Queues},
		{"since", at.Since},
		{"until", at.Until},
		{"before", r.PostFormValue("before")},
		{"priority", r.PostFormValue("priority")},
	} {
		if f.Text != "" {
			attrs = append(attrs, f.Name, f.Text)
		}
	}
	return attrs
}

// placeOf names what the operations of the list at change.
func (h *handler) placeOf(q queue, at address) string {
	if dead, err := h.deadLetters(q); at.isDead() && err == nil {
		return dead.Name() + q.suffix
	}
	return q.Name + q.suffix
}

// begin registers w. It reports false if another operation is running on the same place.
func (h *handler) begin(w *work) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if slices.ContainsFunc(h.works, func(other *work) bool { return other.place == w.place && !other.hasEnded() }) {
		return false
	}
	if i := slices.IndexFunc(h.works, (*work).hasEnded); i >= 0 && len(h.works) >= maxWorks {
		h.works = slices.Delete(h.works, i, i+1)
	}
	h.works = append(h.works, w)
	return true
}

// findWork returns the operation with the given id, or the latest one on place if id is empty. It
// returns nil if this process has none.
func (h *handler) findWork(place, id string) *work {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, w := range slices.Backward(h.works) {
		if w.id == id || id == "" && w.place == place {
			return w
		}
	}
	return nil
}

// showEnd redirects to the list if the operation ends soon, and otherwise to its progress.
func showEnd(w http.ResponseWriter, r *http.Request, at address, made *work) {
	select {
	case <-made.done:
	case <-time.After(patience):
	case <-r.Context().Done():
	}
	redirect(w, made.address(at))
}

// address returns the progress page of w, or the list with the result once w has ended.
func (w *work) address(from address) string {
	to := from.list()
	if w.hasEnded() {
		to.Result = w.report().summary()
	} else {
		to.Work = w.id
	}
	return to.String()
}

// progress is the page of a running operation.
type progress struct {
	frame
	Label, Back, Form string
	Report            *report // nil if another process runs the operation
	NotStopped        bool
}

// serveWork shows the progress of an operation, or stops it.
func (h *handler) serveWork(w http.ResponseWriter, r *http.Request, q queue, at address, stop bool) {
	made := h.findWork(h.placeOf(q, at), at.Work)
	page := at.list()
	view := progress{frame: h.frame("In progress", r), Label: q.Label, Back: page.String(), NotStopped: stop}
	switch hop, _ := strconv.Atoi(at.Hop); {
	case made == nil && at.Work == "":
		redirect(w, view.Back)
		return
	case made == nil && hop < maxHops:
		// Another replica may run it. Repeating the request lets the load balancer choose again.
		at.Hop = strconv.Itoa(max(hop, 0) + 1)
		w.Header().Set("Location", at.String())
		w.Header().Set("Connection", "close")
		w.WriteHeader(http.StatusTemporaryRedirect)
		return
	case made == nil:
		view.Heading = "Progress unavailable"
		page.Work = at.Work
	case made.hasEnded():
		redirect(w, made.address(at))
		return
	case stop:
		made.cancel()
		h.logger().InfoContext(r.Context(), "operation stopped from web UI", "operation", made.id, "place", made.place)
		showEnd(w, r, at, made)
		return
	default:
		view.Report = h.sees.report(made.report())
		page.Work = made.id
	}
	view.Working = true
	view.Form = page.String()
	h.render(w, http.StatusOK, "work", view)
}

func (w *work) update(t tally) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.tally = t
}

func (w *work) end(err error) report {
	w.mu.Lock()
	w.err = err
	w.ended = time.Now()
	w.mu.Unlock()
	return w.report()
}

func (w *work) hasEnded() bool {
	select {
	case <-w.done:
		return true
	default:
		return false
	}
}
