package settleui

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
)

// This file filters, sorts and pages the list of schedules.

const schedulesPerPage = 20

// scheduleQuery is the address of a page of schedules.
type scheduleQuery struct {
	Text  string // occurs in the name or the queue, ignoring case
	State string // one of scheduleStates
	Sort  string // the Name of one of scheduleOrders
	Page  string // counts from 1; empty means 1
}

func readScheduleQuery(r *http.Request) scheduleQuery {
	q := r.URL.Query()
	return scheduleQuery{strings.TrimSpace(q.Get("text")), q.Get("state"), q.Get("sort"), q.Get("page")}
}

// String returns the query of the page's URL.
func (s scheduleQuery) String() string {
	q := url.Values{"view": {"schedules"}}
	for name, value := range map[string]string{"text": s.Text, "state": s.State, "sort": s.Sort, "page": s.Page} {
		if value != "" {
			q.Set(name, value)
		}
	}
	return "?" + q.Encode()
}

// parse returns the order and the page number, or an error if a parameter is invalid.
func (s scheduleQuery) parse() (order scheduleOrder, page int, err error) {
	if !slices.Contains(scheduleStates, s.State) {
		return order, 0, fmt.Errorf("unknown state %q; use one of %q", cut(s.State, excerptSize), scheduleStates[1:])
	}
	i := slices.IndexFunc(scheduleOrders, func(o scheduleOrder) bool { return o.Name == s.Sort })
	if i < 0 {
		return order, 0, fmt.Errorf("unknown sort order %q; use name, queue, last or next", cut(s.Sort, excerptSize))
	}
	if page, err = strconv.Atoi(cmp.Or(s.Page, "1")); err != nil || page < 1 {
		return order, 0, fmt.Errorf("invalid page %q; use a number from 1", cut(s.Page, excerptSize))
	}
	return scheduleOrders[i], page, nil
}

const (
	scheduleOverdue = "overdue" // also the state of an entry that has never been started
	schedulePaused  = "paused"
	scheduleProblem = "problems" // what [schedule.Scheduler.Problems] counts
)

// scheduleStates are the tabs of the list. The first has every entry.
var scheduleStates = []string{"", scheduleOverdue, scheduleProblem, runFailed, schedulePaused, runSkipped, runUnfinished, runSucceeded}

// listedSchedule is an entry with the outcomes of its runs.
type listedSchedule struct {
	scheduleRow
	Queue, QueueAddress string
	JobsAddress         string        // of the search for its jobs
	Runs                []scheduleRun // newest first; only the decidingRuns, unless the entry is on the page
}

// Failure returns the outcome of the job that makes the entry count as failed, or "".
func (s *listedSchedule) Failure() string {
	n := decidingRuns(s.history.Runs)
	if n == 0 {
		return ""
	}
	failure := s.Runs[n-1].failure
	if n > 1 && failure != string(sqlq.JobRetrying) { // another job may have taken the key since, and succeeded
		return ""
	}
	return failure
}

// is reports whether the entry belongs to one of scheduleStates. A skipped entry may also have failed.
func (s *listedSchedule) is(state string) bool {
	switch state {
	case scheduleOverdue:
		return s.Overdue || s.Unstarted
	case scheduleProblem:
		return s.NeedsAttention()
	case schedulePaused:
		return s.Paused
	case runFailed:
		return s.Failure() != ""
	}
	return state == "" || len(s.Runs) > 0 && s.Runs[0].Class == state
}

// urgency is lowest for the entries that most need attention.
func (s *listedSchedule) urgency() int {
	return slices.IndexFunc([]string{scheduleOverdue, runFailed, scheduleProblem, schedulePaused, runSkipped, ""}, s.is)
}

// latest returns the time of the last run, whatever its trigger.
func (s *listedSchedule) latest() time.Time {
	if len(s.Runs) > 0 && s.Runs[0].At.After(s.Last) {
		return s.Runs[0].At
	}
	return s.Last
}

// scheduleOrder is a way to sort the list. Entries that it takes for equal are sorted by name.
type scheduleOrder struct {
	Name, Title string
	compare     func(a, b *listedSchedule) int
}

var scheduleOrders = []scheduleOrder{
	{"", "Problems first", func(a, b *listedSchedule) int { return a.urgency() - b.urgency() }},
	{"name", "Name", func(_, _ *listedSchedule) int { return 0 }},
	{"queue", "Queue", func(a, b *listedSchedule) int { return strings.Compare(a.Queue, b.Queue) }},
	{"last", "Last run", func(a, b *listedSchedule) int { return b.latest().Compare(a.latest()) }},
	{"next", "Next run", func(a, b *listedSchedule) int {
		if a.Next.IsZero() || b.Next.IsZero() { // an entry without a next run is last
			return b.Next.Compare(a.Next)
		}
		return a.Next.Compare(b.Next)
	}},
}

// scheduleTab links to the entries in one state.
type scheduleTab struct {
	section
	Count int
	Bad   bool
}

// schedulesPage is the view of one page of schedules.
type schedulesPage struct {
	frame
	At     scheduleQuery
	Lists  []section
	Orders []scheduleOrder
	Tabs   []scheduleTab
	Errs   []error
	CanRun bool
	Ran    string // the entry that was just run
	Report string // what the last change has dropped

	Entries        []*listedSchedule
	From, To       int // the positions of the first and the last of Entries, from 1
	Total          int // of all pages
	Previous, Next string
}

func (h *handler) showSchedules(w http.ResponseWriter, r *http.Request, at address) {
	view := schedulesPage{frame: h.frame("Schedules", r), At: readScheduleQuery(r), Lists: h.scheduleLists(""), Orders: scheduleOrders}
	order, page, err := view.At.parse()
	if err != nil {
		h.fail(w, r, inputError{err})
		return
	}
	queues := h.scheduleQueues()
	var rows []scheduleRow
	rows, view.Errs = h.schedules(r.Context(), queues.tables)
	if len(rows)+len(view.Errs) == 0 && view.At == (scheduleQuery{}) && len(h.stores()) > 0 {
		h.showStored(w, r, at)
		return
	}
	view.Report = entryReport(r.URL.Query(), rows)
	var listed []*listedSchedule
	text := strings.ToLower(view.At.Text)
	for _, row := range rows {
		view.CanRun = view.CanRun || view.MayChange && row.Defined
		if row.Name == at.Result { // not just any text, because anyone can write a link
			view.Ran = row.Name
		}
		if strings.Contains(strings.ToLower(row.Name), text) || strings.Contains(strings.ToLower(row.history.Queue), text) {
			listed = append(listed, &listedSchedule{scheduleRow: row, Queue: row.history.Queue})
		}
	}

	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	view.Errs = append(view.Errs, queues.addRuns(ctx, listed, decidingRuns)...)
	view.countStates(listed)
	listed = slices.DeleteFunc(listed, func(s *listedSchedule) bool { return !s.is(view.At.State) })
	slices.SortStableFunc(listed, func(a, b *listedSchedule) int {
		return cmp.Or(order.compare(a, b), strings.Compare(strings.ToLower(a.Name), strings.ToLower(b.Name)))
	})
	view.selectPage(listed, page)
	view.Errs = append(view.Errs, queues.addRuns(ctx, view.Entries, allRuns)...)
	for _, s := range view.Entries {
		queues.link(s)
	}
	h.render(w, http.StatusOK, "schedules", view)
}

// countStates adds a tab for the current state, and for each other state that has entries.
func (v *schedulesPage) countStates(listed []*listedSchedule) {
	for _, state := range scheduleStates {
		to := scheduleQuery{Text: v.At.Text, State: state, Sort: v.At.Sort}
		tab := scheduleTab{section: section{title(cmp.Or(state, "all")), to.String(), state == v.At.State}}
		for _, s := range listed {
			if s.is(state) {
				tab.Count++
			}
		}
		tab.Bad = tab.Count > 0 && (state == scheduleOverdue || state == scheduleProblem || state == runFailed)
		if tab.Count > 0 || tab.Current || state == "" {
			v.Tabs = append(v.Tabs, tab)
		}
	}
}

// selectPage keeps one page of the entries. If the list has become too short for it, that is the last page.
func (v *schedulesPage) selectPage(listed []*listedSchedule, page int) {
	pages := max(1, (len(listed)+schedulesPerPage-1)/schedulesPerPage)
	page = min(page, pages)
	v.Total = len(listed)
	v.From = (page-1)*schedulesPerPage + 1
	v.To = min(page*schedulesPerPage, v.Total)
	v.Entries = listed[v.From-1 : v.To]
	to := v.At
	if page > 1 {
		to.Page = strconv.Itoa(page - 1)
		v.Previous = to.String()
	}
	if page < pages {
		to.Page = strconv.Itoa(page + 1)
		v.Next = to.String()
	}
}
