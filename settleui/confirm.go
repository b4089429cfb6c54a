package settleui

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/triage"
	"github.com/settlemq/settle/sqlq"
)

const (
	// maxPicks is the most ids that a confirmation names. A larger selection is bounded by time.
	maxPicks   = 1000
	maxTicks   = 4 * listSize // more than a page, because ticked rows outlast a refresh
	sampleSize = 10           // rows that a confirmation shows

	// filteredSuffix follows an action whose filter earlier releases would ignore. During a
	// deploy, their replicas then reject the action instead of applying it to other jobs.
	filteredSuffix = " filtered"
)

// confirmation is the page that asks before an action. Its form fixes the selection, so that the
// action leaves later arrivals alone on whichever replica it runs.
type confirmation struct {
	frame
	table
	omissions
	Action      *action
	Do          string // the value of the button
	Label, Back string
	Form        string
	Hidden      []figure // the fields of the form
	Filters     []figure
	Button      string
	Count       int
	Note        string
	Risk        error  // why the action could lose data, or nil
	Shared      string // the warning that a redrive moves the dead letters of other queues too

	ids    []string // the first maxPicks matches
	more   bool     // more than ids may match
	total  int      // the exact number of matches if more is set; 0 if it is unknown
	before string   // excludes later arrivals; empty if the backend has no such bound

	causes triage.CauseGroups // of ids; nil without a filter by the ID of a cause

	// These fields are set only for all queues of a table.
	Queues []figure       // the queues that have selected jobs, with their counts
	shares map[string]int // the same, by name
	failed time.Time      // when the newest of the selected dead letters failed, or zero
}

// ask redirects a submitted selection to its confirmation, which can then be reloaded safely.
func (h *handler) ask(w http.ResponseWriter, r *http.Request, at address, do string) {
	to := at.selection()
	to.Ask = do
	if r.PostFormValue("all") == "" {
		if to.Picks = r.PostForm["pick"]; len(to.Picks) == 0 {
			h.refuse(w, r, http.StatusBadRequest, "Nothing is selected. Go back and tick at least one row.")
			return
		}
	}
	redirect(w, to.String())
}

func (h *handler) showConfirmation(w http.ResponseWriter, r *http.Request, q queue, at address) {
	if !h.allows(r) {
		h.refuse(w, r, http.StatusForbidden, readOnlyText)
		return
	}
	a, err := q.action(at, at.Ask)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	if len(at.Picks) > maxTicks {
		h.fail(w, r, inputError{fmt.Errorf("%d %ss are ticked, but at most %d can be; tick fewer, or select all that match", len(at.Picks), a.Noun, maxTicks)})
		return
	}
	from := at.selection()
	view := confirmation{Action: a, Do: a.Do, Label: q.Label, Back: from.String(), Form: from.String(), Filters: at.filters()}
	if at.Argument+at.Cause+at.Queues != "" {
		view.Do += filteredSuffix
	}
	if at.Cause != "" {
		view.causes = triage.CauseGroups{}
	}
	view.frame = h.frame("", r)
	view.TimeTitle = timeTitle(at.State)
	timeout := listTimeout
	if q.whole != nil {
		timeout = tableTimeout
	}
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()
	switch {
	case q.whole != nil:
		err = h.selectInTable(ctx, q, at, &view)
	case at.isDead():
		err = h.selectLetters(ctx, q, at, &view)
	case len(at.Picks) > 0:
		err = view.pickJobs(ctx, q, at)
	default:
		err = view.selectJobs(ctx, q, at)
	}
	if err != nil {
		h.fail(w, r, err)
		return
	}
	if q.whole == nil {
		h.attemptLimits(ctx).apply(q, view.Rows)
	}
	if a == redrive && q.whole == nil {
		view.Shared = h.sharing(ctx, q)
	}
	view.finish(r.Context(), q, at)
	view.Heading = view.Button + "?"
	h.render(w, http.StatusOK, "confirm", view)
}

// sharing returns a warning if other queues dead-letter into the same group as q.
func (h *handler) sharing(ctx context.Context, q queue) string {
	if q.jobs == nil || q.jobs.Table().Group == "" {
		return ""
	}
	owners := h.directory(h.subscribed()).Groups(ctx, q.jobs).Owners[q.deadLetter]
	if len(owners) < 2 || q.deadLetter == q.jobs.Table().GroupValue {
		return ""
	}
	return fmt.Sprintf("The queues %s share this dead-letter group. Each dead letter returns to its own queue, or to %s if it records none.",
		cut(strings.Join(owners, ", "), 2*excerptSize), cut(q.jobs.Table().GroupValue, excerptSize))
}

// add selects a job or a dead letter.
func (c *confirmation) add(id, cause string) {
	c.ids = append(c.ids, id)
	if c.causes != nil {
		c.causes.Add(&deadletter.Letter{Cause: cause})
	}
}

// finish words the request and fills in the form.
func (c *confirmation) finish(ctx context.Context, q queue, at address) {
	if i := slices.IndexFunc(c.Filters, func(f figure) bool { return f.Name == causeIDName }); i >= 0 && len(c.causes) > 0 {
		c.Filters[i] = figure{"Cause", cut(c.causes.Describe(), causeSize)}
	}
	if at.Due {
		c.Filters = append(c.Filters, figure{"State", "retrying, or failed and ready"})
	}
	noun := c.Action.Noun
	if !at.isDead() {
		noun = at.State + " " + noun
	}
	c.Count = len(c.ids)
	objects := many(c.Count, noun)
	if c.before != "" {
		c.Hidden = append(c.Hidden, figure{"before", c.before})
	}
	if !c.failed.IsZero() {
		c.Hidden = append(c.Hidden, figure{"failed-before", boundAfter(c.failed)})
	}
	switch {
	case c.more && c.Count == 0:
		c.Note = "The search stopped early at its time limit and found no match. The settle command searches without a limit."
	case c.more && c.before == "":
		c.Note = "More may match, but only these can be selected at one time; repeat the action for the rest."
	case c.total > 0:
		c.Count = c.total
		c.ids = nil
		objects = many(c.total, noun)
	case c.more:
		c.ids = nil
		c.Note = "At least " + many(c.Count, noun) + " matched; counting stopped there."
		objects = "all matching " + noun + "s"
		if total := totalOf(ctx, q, at); total != "" {
			objects = "all " + total + " " + noun + "s"
			c.Note = ""
		}
	}
	if len(c.shares) > 0 {
		objects += " in " + many(len(c.shares), "queue")
	}
	for _, name := range slices.Sorted(maps.Keys(c.shares)) {
		c.Queues = append(c.Queues, figure{cut(name, excerptSize), number(c.shares[name])})
	}
	for _, id := range c.ids {
		c.Hidden = append(c.Hidden, figure{"pick", id})
	}
	c.Hidden = append(c.Hidden, figure{"total", strconv.Itoa(max(len(c.ids), c.total))})
	c.Button = fmt.Sprintf(c.Action.Ask, objects)
}

// totalOf returns the count of the unfiltered list at, or "" if it is filtered or unknown.
func totalOf(ctx context.Context, q queue, at address) string {
	if len(at.filters()) > 0 || at.Due {
		return ""
	}
	for _, c := range summarize(ctx, q).Counts {
		if c.State == at.State || at.isDead() && c.State == string(sqlq.JobDead) {
			return c.Text
		}
	}
	return ""
}

// pickJobs selects the ticked jobs that are still in the state of their list.
func (c *confirmation) pickJobs(ctx context.Context, q queue, at address) error {
	for _, id := range at.Picks {
		j, err := q.jobsAt(at).Job(ctx, id, "")
		switch {
		case err != nil && !errors.Is(err, sqlq.ErrNotFound):
			return err
		case err != nil || string(j.Status) != at.State:
			c.Note = fmt.Sprintf("Jobs that are no longer %s were left out.", at.State)
		default:
			c.add(j.ID, j.Cause)
			c.Rows = append(c.Rows, c.Sees.jobRow(at, &j))
		}
	}
	return nil
}

// selectJobs selects all jobs that match.
func (c *confirmation) selectJobs(ctx context.Context, q queue, at address) error {
	page, err := q.jobsAt(at).Jobs(ctx, sqlq.JobQuery{JobFilter: at.jobFilter(), Limit: maxPicks, Preview: previewSize, Timeout: listTimeout / 2})
	for i := range page.Jobs {
		c.add(page.Jobs[i].ID, page.Jobs[i].Cause)
		if i < sampleSize {
			c.Rows = append(c.Rows, c.Sees.jobRow(at, &page.Jobs[i]))
		}
	}
	if c.more = page.Next != ""; err != nil || !c.more || page.AsOf == "" {
		return err
	}
	// AsOf does not exclude older jobs that enter the state later, so the count is confirmed too.
	filter := at.jobFilter()
	filter.AsOf = page.AsOf
	all, err := q.jobsAt(at).SelectJobs(ctx, filter)
	if err != nil && ctx.Err() == nil {
		return err
	}
	switch {
	case err != nil: // only the jobs found so far are offered
	case len(all) > maxPicks:
		c.before = page.AsOf
		c.total = len(all)
	default: // the page had stopped early
		c.more = false
		c.Rows = nil
		at.Picks = all[:min(len(all), sampleSize)]
		err := c.pickJobs(ctx, q, at)
		c.ids = all
		return err
	}
	return nil
}

// selectLetters selects the ticked dead letters, or all that match.
func (h *handler) selectLetters(ctx context.Context, q queue, at address, c *confirmation) error {
	dead, err := h.deadLetters(q)
	if err != nil {
		return inputError{err}
	}
	if c.Action == redrive {
		dead = dead.reportingRisk(&c.Risk)
	}
	query := deadletter.Query{Filter: at.letterFilter(), Preview: previewSize, Limit: len(at.Picks)}
	query.IDs = at.Picks
	began := time.Now().Truncate(time.Millisecond) // brokers record milliseconds
	var latest time.Time
	timed := true
	newest, err := walkNewest(ctx, dead, query, func(l *deadletter.Letter) deadletter.Action {
		if c.more = len(c.ids) == maxPicks; c.more {
			return deadletter.ActionStop
		}
		c.add(l.ID, l.Cause)
		if len(c.Rows) < max(sampleSize, len(at.Picks)) {
			c.Rows = append(c.Rows, c.Sees.letterRow(at, l))
		}
		timed = timed && !l.At.IsZero()
		if l.At.After(latest) {
			latest = l.At
		}
		return deadletter.ActionKeep
	})
	if errors.Is(err, context.DeadlineExceeded) && len(c.ids) > 0 && len(at.Picks) == 0 {
		c.more = true
		err = nil
	}
	// The newest match gives a bound by the backend's own clock. A broker shows that match last.
	if c.more && !newest {
		latest = began.Add(-time.Nanosecond)
	}
	if timed {
		c.before = boundAfter(latest)
	}
	return err
}

// boundAfter returns the value of the form field "before" that excludes the dead letters that failed
// after t.
func boundAfter(t time.Time) string { return t.Add(time.Nanosecond).UTC().Format(time.RFC3339Nano) }
