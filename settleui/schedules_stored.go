package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/triage/stored"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

// This file lists and changes stored schedules.

// shownStore is a store of schedules with the key that identifies it on every replica.
type shownStore struct {
	*schedule.Store
	key string
}

// storeTable returns the name of a store's table, with its schema if it has one.
func storeTable(s *schedule.Store) string {
	return strings.TrimPrefix(s.TableSchema+"."+cmp.Or(s.Table, tableprefix.StoredSchedules), ".")
}

// stores returns the stores of the runtime and of the options, one for each table.
func (h *handler) stores() (all []shownStore) {
	var services []settle.Service
	if h.rt != nil {
		services = h.rt.AddedServices()
	}
	var candidates []*schedule.Store
	for _, service := range services {
		if s, ok := service.(*schedule.Store); ok {
			candidates = append(candidates, s)
		}
	}
	seen := make(map[string][]schedule.DB) // by table
	for _, s := range append(candidates, h.options.ScheduleStores...) {
		table := storeTable(s)
		if s.DB != nil && slices.ContainsFunc(seen[table], func(db schedule.DB) bool { return db != nil && db.Database() == s.DB.Database() }) {
			continue
		}
		seen[table] = append(seen[table], s.DB)
		key := table
		if n := len(seen[table]); n > 1 { // the same name in another database
			key = fmt.Sprintf("%s (%d)", table, n)
		}
		all = append(all, shownStore{s, key})
	}
	return all
}

// findStore returns the store that the address names, or the first if it names none.
func (h *handler) findStore(r *http.Request) (shownStore, error) {
	query := r.URL.Query()
	for _, s := range h.stores() {
		if !query.Has("store") || s.key == query.Get("store") {
			return s, nil
		}
	}
	return shownStore{}, fmt.Errorf("%w: this process does not show the stored schedules in %q; see settleui.Options.ScheduleStores",
		schedule.ErrNoEntry, cut(query.Get("store"), excerptSize))
}

// scheduleLists links to the entries and to each store. current is the key of a store, or empty for the entries.
func (h *handler) scheduleLists(current string) (lists []section) {
	if len(h.options.Schedulers) > 0 {
		lists = append(lists, section{"Defined in code", scheduleQuery{Page: "1"}.String(), current == ""})
	}
	stores := h.stores()
	for _, s := range stores {
		text := "Stored"
		if len(stores) > 1 {
			text += " in " + s.key
		}
		lists = append(lists, section{text, storedQuery{Store: s.key}.String(), s.key == current})
	}
	return lists
}

// storedQuery is the address of a page of stored schedules.
type storedQuery struct {
	Store string // a shownStore's key
	schedule.StoredQuery
}

func readStoredQuery(r *http.Request, store shownStore) storedQuery {
	q := r.URL.Query()
	return storedQuery{store.key, schedule.StoredQuery{
		Prefix: strings.TrimSpace(q.Get("prefix")), Only: schedule.StoredFilter(q.Get("state")), After: q.Get("after"), Before: q.Get("before"), Limit: schedulesPerPage,
	}}
}

// String returns the query of the page's URL.
func (s storedQuery) String() string {
	q := url.Values{"view": {"schedules"}}
	for name, value := range map[string]string{"store": s.Store, "prefix": s.Prefix, "state": string(s.Only), "after": s.After, "before": s.Before} {
		if value != "" {
			q.Set(name, value)
		}
	}
	return "?" + q.Encode()
}

// showing returns the first page of the schedules in one of storedStates.
func (s storedQuery) showing(only schedule.StoredFilter) string {
	return storedQuery{s.Store, schedule.StoredQuery{Prefix: s.Prefix, Only: only}}.String()
}

// paged returns another page of the same list, or "" without a position.
func (s storedQuery) paged(after, before string) string {
	if after+before == "" {
		return ""
	}
	s.After = after
	s.Before = before
	return s.String()
}

// storedStates are the tabs of the list.
var storedStates = []schedule.StoredFilter{"", schedule.OnlyProblems, schedule.OnlyPaused}

// storedRow is a stored schedule, without what the request may not see.
type storedRow struct {
	schedule.Stored
	Type, Arguments, Failure, Cause string
	Job                             scheduleRun // the last one
	QueueAddress, JobsAddress       string
	HolderAddress                   string
	Ticket                          ticket
}

// storedPage is the view of one page of stored schedules.
type storedPage struct {
	frame
	At                    storedQuery
	Lists, Tabs           []section
	Report                string // the result of the last change
	Err                   error
	Rows                  []storedRow
	Total                 int
	First, Previous, Next string
}

func (h *handler) showStored(w http.ResponseWriter, r *http.Request, at address) {
	store, err := h.findStore(r)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	view := storedPage{frame: h.frame("Schedules", r), At: readStoredQuery(r, store), Lists: h.scheduleLists(store.key)}
	if !slices.Contains(storedStates, view.At.Only) {
		h.fail(w, r, inputError{fmt.Errorf("unknown state %q; use one of %q", cut(at.State, excerptSize), storedStates[1:])})
		return
	}
	for _, only := range storedStates {
		view.Tabs = append(view.Tabs, section{title(cmp.Or(string(only), "all")), view.At.showing(only), only == view.At.Only})
	}
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	view.Report = storedReport(ctx, store, at.Result, r.URL.Query().Get("entry"))
	page, err := store.Browse(ctx, view.At.StoredQuery)
	view.Err = err
	queues := h.scheduleQueues()
	for _, s := range page.Schedules {
		row := h.describeStored(s)
		queues.linkStored(store.Store, &row)
		view.Rows = append(view.Rows, row)
	}
	view.Total = page.Total
	if view.At.After+view.At.Before != "" {
		view.First = view.At.showing(view.At.Only)
	}
	view.Previous = view.At.paged("", page.Previous)
	view.Next = view.At.paged(page.Next, "")
	h.render(w, statusOf(err), "stored", view)
}

// storedReport describes the result of a change. It is empty unless that fits the schedule as it is now, because
// anyone can write a link, and the schedule may have changed again.
func storedReport(ctx context.Context, store shownStore, do, name string) string {
	change, known := storedChanges[do]
	if !known || name == "" {
		return ""
	}
	s, err := store.Get(ctx, name)
	fits := err == nil
	switch do {
	case "delete":
		fits = errors.Is(err, schedule.ErrNoEntry)
	case "pause", "resume":
		fits = fits && s.Paused == (do == "pause")
	}
	if !fits {
		return ""
	}
	text := fmt.Sprintf(change.report, cut(name, excerptSize))
	if do == "resume" && !s.Next.IsZero() {
		text += " Its next run is at " + stamp(s.Next) + "."
	}
	return text
}

func (h *handler) describeStored(s schedule.Stored) storedRow {
	job, unreadable := s.Job()
	row := storedRow{Stored: s, Type: cut(job.Type, excerptSize), Arguments: hiddenText, Ticket: newTicket()}
	if h.sees.Arguments {
		row.Arguments = cut(strings.ToValidUTF8(string(job.Body), ""), excerptSize)
	}
	if err := cmp.Or(s.Err, unreadable); err != nil {
		row.Failure = h.sees.cause(cut(err.Error(), evidenceSize))
	}
	last := s.LastJob
	row.Job.Outcome = stored.JobState(last)
	if last.State != "" {
		row.Job.Outcome, row.Job.Class = runOutcome(&sqlq.Job{Status: last.State, Info: sqlq.Info{Final: last.Final, Attempts: last.Attempts, Cause: last.Cause}})
	}
	if last.Err != nil {
		row.Cause = h.sees.cause(cut(last.Err.Error(), excerptSize))
	} else if row.Job.Class == runFailed {
		row.Cause = h.sees.cause(cut(last.Cause, excerptSize))
	}
	return row
}

// linkStored sets the addresses of a stored schedule's queue and jobs, where the UI has pages for them.
func (x *scheduleQueues) linkStored(store *schedule.Store, row *storedRow) {
	last := row.LastJob
	if len(x.tables) > 0 {
		row.JobsAddress = address{View: "search", Stored: row.Name}.String()
	}
	table, _ := store.To.(sqlq.Browser)
	if last.Table != "" {
		table = x.named(store.DB.Database(), last.TableSchema, last.Table)
	}
	if table == nil {
		return
	}
	if home, shown := x.find(table, last.Queue); shown && last.ID != "" && !last.Gone {
		row.Job.Address = address{Source: home.Key, Job: last.ID}.String()
	}
	if q, shown := x.find(table, row.Destination); shown {
		if row.KeyHolder != "" {
			row.HolderAddress = address{Source: q.Key, Job: row.KeyHolder}.String()
		}
		row.QueueAddress = q.listOf(sqlq.JobReady)
		row.JobsAddress = address{View: "search", Queue: q.Label, Stored: row.Name}.String()
	}
}

// storedChanges has the actions on a stored schedule by their form value. A report has %s for the name.
var storedChanges = map[string]struct {
	logged, report string
	apply          func(*schedule.Store, context.Context, string) error
}{
	"pause":  {"stored schedule paused from web UI", "The schedule “%s” was paused.", (*schedule.Store).Pause},
	"resume": {"stored schedule resumed from web UI", "The schedule “%s” was resumed.", (*schedule.Store).Resume},
	"delete": {"stored schedule deleted from web UI", "The schedule “%s” was deleted.", (*schedule.Store).Delete},
	"run": {
		"stored schedule run from web UI", "A run of “%s” was requested. It is skipped if another job holds its unique key. The next run is unchanged.",
		(*schedule.Store).RunNow,
	},
}

// changeStored applies an action to the stored schedule that the form names.
func (h *handler) changeStored(w http.ResponseWriter, r *http.Request, do string) {
	store, err := h.findStore(r)
	change, known := storedChanges[do]
	if !known {
		err = unknownAction(do)
	}
	t, invalid := readTicket(r.PostFormValue(ticketField))
	last, badTime := formTime(r, "last-run")
	if err := cmp.Or(err, invalid, badTime); err != nil {
		h.fail(w, r, err)
		return
	}
	if do == "run" && r.PostForm.Has("last-run") { // a script sends none
		change.apply = func(s *schedule.Store, ctx context.Context, name string) error { return s.RunOnce(ctx, name, last) }
	}
	if t != "" {
		t += ticket(do) // a row's buttons share one form
	}
	back := readStoredQuery(r, store).String()
	name := r.PostFormValue("entry")
	if !h.useTicket(r.Context(), t) {
		text := strings.TrimSpace(submittedText + " " + storedReport(r.Context(), store, do, name))
		h.showDone(w, r, http.StatusConflict, alreadyDone{Text: text, Back: back})
		return
	}
	ctx, cancel := detach(r.Context())
	defer cancel()
	err = h.logChange(ctx, change.apply(store.Store, ctx, name), change.logged, "store", store.key, "entry", cut(name, excerptSize))
	if err != nil {
		h.returnTicket(ctx, t)
	}
	switch {
	case do == "delete" && errors.Is(err, schedule.ErrNoEntry):
		text := fmt.Sprintf("The schedule “%s” had already been deleted.", cut(name, excerptSize))
		h.showDone(w, r, http.StatusGone, alreadyDone{Text: text, Back: back})
	case errors.Is(err, schedule.ErrAlreadyRun):
		text := fmt.Sprintf("A run of “%s” had already been requested since you opened the page, so no other was.", cut(name, excerptSize))
		h.showDone(w, r, http.StatusConflict, alreadyDone{Text: text, Back: back})
	case err != nil:
		h.fail(w, r, err)
	default:
		redirect(w, back+"&"+url.Values{"result": {do}, "entry": {name}}.Encode())
	}
}
