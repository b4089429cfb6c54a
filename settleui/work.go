package settleui

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
)

const (
	patience  = time.Second      // how long a POST waits, so that a quick operation needs no progress page
	showsDone = 10 * time.Minute // how long a list reports a finished operation
	maxWorks  = 100              // finished operations that are remembered
	maxHops   = 8                // redirects that look for the replica that runs an operation
)

// work is a running or finished operation on jobs or dead letters. It continues when the browser
// leaves. It ends with the process, which loses nothing.
type work struct {
	id          string
	place       string // the Name of the queue or dead-letter queue
	action      *button
	from        address // the list whose jobs or dead letters it changes; zero for an edit
	total       int     // as confirmed; 0 if unknown
	runningList string  // the address of the running jobs that match its filters, or empty
	cancel      context.CancelFunc
	done        chan struct{} // closed when it has ended

	mu         sync.Mutex // guards the fields below
	result     action.Result
	unfinished int      // the matching jobs that a cancel has left
	named      string   // the first of them
	unnoticed  []string // warnings about the finished batches of redriven jobs
	err        error
	ended      time.Time
}

// startWork applies an action to the jobs or dead letters that the address and the form select.
func (h *handler) startWork(w http.ResponseWriter, r *http.Request, q queue, at address, do string) {
	b, err := q.action(at, do)
	var s submission
	if err == nil {
		s, err = h.readSubmission(r, q, at, b)
	}
	if err != nil {
		h.fail(w, r, err)
		return
	}
	if !h.useTicket(r.Context(), s.ticket) {
		h.showSubmitted(w, r, http.StatusConflict, at, s.ticket)
		return
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	made := &work{id: string(cmp.Or(s.ticket, newTicket())), place: h.placeOf(q, at), action: b, total: s.Within.Count, cancel: cancel, done: make(chan struct{})}
	made.from = at.list()
	made.runningList = q.runningList(at)
	if !h.begin(made) {
		cancel()
		h.returnTicket(r.Context(), s.ticket)
		h.refuse(w, r, http.StatusConflict, "Another operation is running on this queue. Wait for it, or stop it.")
		return
	}
	logger := h.logger().With(workAttrs(r, at, made)...)
	logger.InfoContext(ctx, "operation started from web UI")
	go func() {
		defer close(made.done)
		defer cancel()
		result, unfinished, err := s.apply(ctx, made.update)
		made.leave(unfinished, h.unnoticed(ctx, q, result.Batches))
		// After an unknown result, a repeated submission could run messages twice.
		if isIncomplete := err != nil || result.Failed > 0; result.Unknown == 0 && (result.Done == 0 || isIncomplete && q.mayResume(b)) {
			h.returnTicket(ctx, s.ticket)
		}
		t := made.end(result, err)
		if at.isDead() {
			logger.InfoContext(ctx, "dead letters changed from web UI", "done", t.Done, "refused", t.Refused, "expired", t.Expired,
				"readable", t.Readable, "readable_reason", t.ReadableReason, "unknown", t.Unknown, "unknown_ids", t.UnknownIDs, "error", made.err)
		} else {
			logger.InfoContext(ctx, "jobs changed from web UI", "done", t.Done, "refused", t.Refused, "unfinished", t.Unfinished, "error", made.err)
		}
	}()
	showEnd(w, r, at, made)
}

// mayResume reports whether submitting a confirmation again leaves alone what it has changed before.
func (q queue) mayResume(b *button) bool {
	if b != runAgain {
		return b != runNow // the jobs may be retrying again
	}
	t := q.jobs.Table() // see sqlq.JobChange.Once
	return t.Unique != "" && t.Group != "" && t.RetryAfter != ""
}

// showSubmitted says that a confirmation was submitted before, with its result if this process has it.
func (h *handler) showSubmitted(w http.ResponseWriter, r *http.Request, status int, at address, t ticket) {
	page := alreadyDone{Text: submittedText, Back: at.result().String()}
	if first := h.findWork("", string(t)); first != nil {
		first.await(r.Context())
		page.Report = h.reportOf(first)
		if page.Report.Running {
			page.Report.Progress = first.address(at)
		}
	}
	h.showDone(w, r, status, page)
}

// workAttrs describes an operation for the audit log.
func workAttrs(r *http.Request, at address, w *work) []any {
	attrs := []any{"operation", w.id, "place", w.place, "asked", w.action.Do()}
	switch {
	case !at.isDead():
		attrs = append(attrs, "state", at.State)
	case at.Letter != "":
		attrs = append(attrs, "letters", "id "+at.Letter)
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
		{"schedule", at.Schedule},
		{"stored_schedule", at.Stored},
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
	made.await(r.Context())
	redirect(w, made.address(at))
}

// await waits briefly for w to end.
func (w *work) await(ctx context.Context) {
	select {
	case <-w.done:
	case <-time.After(patience):
	case <-ctx.Done():
	}
}

// address returns the progress page of w, or the list with the result once w has ended.
func (w *work) address(from address) string {
	to := from.result()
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
		view.Report = h.reportOf(made)
		page.Work = made.id
	}
	view.Working = true
	view.Form = page.String()
	h.render(w, http.StatusOK, "work", view)
}

func (w *work) update(r action.Result) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.result = r
}

// leave records the matching jobs that a cancel has left, and the warnings of a redrive.
func (w *work) leave(jobs []action.Job, unnoticed []string) {
	named := nameJobs(jobs)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unfinished = len(jobs)
	w.named = named
	w.unnoticed = unnoticed
}

func (w *work) end(result action.Result, err error) report {
	w.mu.Lock()
	w.result = result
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
