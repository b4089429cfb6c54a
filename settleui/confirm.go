package settleui

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

const (
	maxTicks   = 4 * listSize // more than a page, because ticked rows outlast a refresh
	sampleSize = 10           // rows that a confirmation shows
)

// confirmation is the page that asks before an action. Its form has the bounds of the plan, so that the
// action leaves later arrivals alone on whichever replica it runs.
type confirmation struct {
	frame
	table
	omissions
	Action      *button
	Label, Back string
	Hidden      []figure // the fields of the form
	Filters     []figure
	Queues      []figure // in all queues of a table: those that have selected jobs, with their counts
	Errors      []string // some of the distinct errors of the selection
	MoreErrors  bool
	Button      string
	Count       int
	Note        string
	Warnings    []string // about the workflows of the jobs
	Waiting     string   // the address that confirms the action for all waiting states, or empty
	MayMove     bool     // the form names no jobs, so it misses those that move to another state
	Running     string   // the address of the matching jobs that a cancel leaves because they run, or empty
	Risk        error    // why the action could lose data, or nil
	Shared      string   // the warning that a redrive moves the dead letters of other queues too
}

// ask redirects a submitted selection to its confirmation, which can then be reloaded safely.
func (h *handler) ask(w http.ResponseWriter, r *http.Request, at address, do string) {
	to := at.list()
	to.Ask = do
	to.Ticket = string(newTicket())
	if r.PostFormValue("all") == "" {
		if to.Picks = r.PostForm["pick"]; len(to.Picks) == 0 {
			h.refuse(w, r, http.StatusBadRequest, "Nothing is selected. Go back and tick at least one row.")
			return
		}
	}
	if do == runAgain.Do() {
		var err error
		if to.Opened, err = h.now(r.Context(), at); err != nil {
			h.fail(w, r, err)
			return
		}
	}
	redirect(w, to.String())
}

// now returns the present AsOf of the table of the list at. It is empty for a broker's queue.
func (h *handler) now(ctx context.Context, at address) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	q, err := h.findAt(ctx, at)
	if err != nil || q.jobs == nil {
		return "", err
	}
	return action.Selection{Queue: q.jobs}.Now(ctx)
}

func (h *handler) showConfirmation(w http.ResponseWriter, r *http.Request, q queue, at address) {
	if !h.allows(r) {
		h.refuse(w, r, http.StatusForbidden, readOnlyText)
		return
	}
	b, unknown := q.action(at, at.Ask)
	t, invalid := readTicket(at.Ticket)
	switch err := cmp.Or(unknown, invalid); {
	case err != nil:
		h.fail(w, r, err)
		return
	case len(at.Picks) > maxTicks:
		h.fail(w, r, inputError{fmt.Errorf("%d %ss are ticked, but at most %d can be; tick fewer, or select all that match", len(at.Picks), b.Noun, maxTicks)})
		return
	case t == "":
		t = newTicket()
	case h.isUsed(r.Context(), t):
		h.showSubmitted(w, r, http.StatusOK, at, t)
		return
	}
	view := confirmation{frame: h.frame("", r), Action: b, Label: q.Label, Back: at.list().String()}
	if err := h.plan(r.Context(), q, at, t, &view); err != nil {
		h.fail(w, r, err)
		return
	}
	view.Heading = view.Button + "?"
	h.render(w, http.StatusOK, "confirm", view)
}

// plan fills in a confirmation with the plan of its action.
func (h *handler) plan(request context.Context, q queue, at address, t ticket, c *confirmation) error {
	timeout := listTimeout
	if q.whole != nil {
		timeout = tableTimeout
	}
	ctx, cancel := context.WithTimeout(request, timeout)
	defer cancel()
	var risk *error
	if c.Action == redrive {
		risk = &c.Risk
	}
	s, err := h.selectionAt(ctx, q, at, risk)
	if err != nil {
		return err
	}
	if len(at.Picks) > 0 {
		s.States = []sqlq.JobState{c.Action.follows(s.State)}
	}
	namesUnfinished := c.Action == cancelJobs && at.selectsAllWaiting()
	if (namesUnfinished || c.Action == runAgain) && at.Opened == "" {
		if at.Opened, err = s.Now(ctx); err != nil {
			return err
		}
	}
	if at.Opened != "" {
		c.Hidden = append(c.Hidden, figure{openedField, at.Opened})
	}
	if namesUnfinished {
		c.Hidden = append(c.Hidden, figure{unfinishedField, "on"})
		c.Running = q.runningList(at)
	}
	review := action.Review{Portable: true, Sample: max(sampleSize, len(at.Picks)), Preview: previewSize}
	plan, err := s.Plan(ctx, action.Change{Kind: c.Action.kind}, &review)
	if err != nil && q.whole != nil {
		return explainTableError(ctx, err)
	} else if err != nil {
		return err
	}
	ctx, cancel = context.WithTimeout(request, listTimeout) // planning may have used all its time
	defer cancel()
	c.Hidden = append(c.Hidden, boundFields(s, plan.Bounds, t)...)
	h.showSample(ctx, q, at, plan, c)
	c.describeSelection(q, at, plan)
	c.word(ctx, q, at, plan)
	c.Warnings = plan.Warnings(ctx, action.TableOfDeadLetters(q.jobs, q.deadLetter))
	return nil
}

// showSample adds the first rows of a plan, and what the page says about their groups.
func (h *handler) showSample(ctx context.Context, q queue, at address, plan *action.Plan, c *confirmation) {
	if q.whole != nil {
		members := h.membersOf(ctx, q)
		c.omissions = members.omitting(plan.Skipped)
		c.TimeTitle = tableTimeTitle(at.State)
		c.Rows = h.tableRows(ctx, members, at, plan.Jobs)
		return
	}
	c.TimeTitle = timeTitle(at.State)
	c.Rows = h.jobRows(ctx, q, at, jobsOf(plan.Jobs))
	for _, l := range plan.Letters {
		c.Rows = append(c.Rows, h.sees.letterRow(at, l))
	}
	h.attemptLimits(ctx).apply(q, c.Rows)
	if c.Action == redrive {
		c.Shared = h.sharing(ctx, q)
	}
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

// describeSelection lists the filters, and the queues and errors that they select.
func (c *confirmation) describeSelection(q queue, at address, plan *action.Plan) {
	c.Filters = at.filters()
	if i := slices.IndexFunc(c.Filters, func(f figure) bool { return f.Name == causeIDName }); i >= 0 && plan.Causes.Len() > 0 {
		c.Filters[i] = figure{"Cause", cut(plan.Causes.Describe(), causeSize)}
	}
	if at.Due {
		c.Filters = append(c.Filters, figure{"State", "retrying, or failed and ready"})
	}
	for _, share := range plan.Queues {
		c.Queues = append(c.Queues, figure{cut(share.Queue, excerptSize), number(share.Count)})
	}
	if c.Sees.Errors {
		c.Errors, c.MoreErrors = plan.Causes.Errors()
		for i, text := range c.Errors {
			c.Errors[i] = cut(text, causeSize)
		}
	}
	state := at.jobFilter().State
	if c.Action != runNow && len(at.Picks) == 0 && state != sqlq.JobWaiting && sqlq.JobWaiting.Includes(state) {
		to := at.inState(string(sqlq.JobWaiting))
		to.Ask = at.Ask
		to.Ticket = string(newTicket())
		c.Waiting = to.String()
		c.MayMove = len(plan.Bounds.IDs) == 0 && plan.Bounds.Rows == ""
	}
}

// word writes the request, and the note about its count.
func (c *confirmation) word(ctx context.Context, q queue, at address, plan *action.Plan) {
	noun := c.Action.Noun
	listed := at.jobFilter().State
	covered := c.Action.follows(listed)
	switch {
	case at.isDead():
	case len(at.Picks) > 0 && slices.ContainsFunc(plan.Jobs, func(j action.Job) bool { return !listed.Includes(j.Status) }):
		noun = string(covered) + " " + noun
	default:
		noun = at.State + " " + noun
	}
	c.Count = plan.Count
	objects := many(c.Count, noun)
	switch {
	case plan.More && c.Count == 0:
		c.Note = "The search stopped early at its time limit and found no match. The settle command searches without a limit."
	case plan.More:
		c.Note = "More may match, but only these can be selected at one time; repeat the action for the rest."
	case plan.AtLeast:
		if total := totalOf(ctx, q, at); total != "" {
			objects = "all " + total + " " + noun + "s"
			break
		}
		c.Note = "At least " + objects + " matched; counting stopped there."
		objects = "all matching " + noun + "s"
	case len(plan.LeftOut) > 0 && len(plan.Skipped) == 0:
		c.Note = fmt.Sprintf("Jobs that are no longer %s were left out.", covered)
	}
	if len(plan.Queues) > 0 {
		objects += " in " + many(len(plan.Queues), "queue")
	}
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
