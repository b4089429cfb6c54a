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
	"github.com/settlemq/settle/internal/tableprefix"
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
		lists = append(lists, section{"Defined in code", scheduleQuery{}.String(), current == ""})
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
	Store  string // a shownStore's key
	Prefix string
	After  string // the last name of the previous page
}

func readStoredQuery(r *http.Request, store shownStore) storedQuery {
	return storedQuery{store.key, r.URL.Query().Get("prefix"), r.URL.Query().Get("after")}
}

// String returns the query of the page's URL.
func (s storedQuery) String() string {
	q := url.Values{"view": {"schedules"}}
	for name, value := range map[string]string{"store": s.Store, "prefix": s.Prefix, "after": s.After} {
		if value != "" {
			q.Set(name, value)
		}
	}
	return "?" + q.Encode()
}

// storedRow is a stored schedule, without what the request may not see.
type storedRow struct {
	schedule.Stored
	Type, Arguments, Failure, QueueAddress string
	Ticket                                 ticket
}

// storedPage is the view of one page of stored schedules.
type storedPage struct {
	frame
	At          storedQuery
	Lists       []section
	Report      string // the result of the last change
	Err         error
	Rows        []storedRow
	First, Next string
}

func (h *handler) showStored(w http.ResponseWriter, r *http.Request, at address) {
	store, err := h.findStore(r)
	if err != nil {
		h.fail(w, r, err)
		return
	}
	view := storedPage{
		frame: h.frame("Schedules", r), At: readStoredQuery(r, store), Lists: h.scheduleLists(store.key), Report: storedChanges[at.Result].report,
	}
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	page, next, err := store.List(ctx, view.At.Prefix, view.At.After, schedulesPerPage)
	view.Err = err
	queues := h.scheduleQueues()
	for _, s := range page {
		row := h.describeStored(s)
		if table, ok := store.To.(sqlq.Browser); ok {
			if q, shown := queues.find(table, s.Queue); shown {
				row.QueueAddress = q.listOf(sqlq.JobReady)
			}
		}
		view.Rows = append(view.Rows, row)
	}
	if view.At.After != "" {
		view.First = storedQuery{store.key, view.At.Prefix, ""}.String()
	}
	if next != "" {
		view.Next = storedQuery{store.key, view.At.Prefix, next}.String()
	}
	h.render(w, statusOf(err), "stored", view)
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
	return row
}

// storedChanges has the actions on a stored schedule by their form value.
var storedChanges = map[string]struct {
	logged, report string
	apply          func(*schedule.Store, context.Context, string) error
}{
	"pause":  {"stored schedule paused from web UI", "The schedule was paused.", (*schedule.Store).Pause},
	"resume": {"stored schedule resumed from web UI", "The schedule was resumed.", (*schedule.Store).Resume},
	"run":    {"stored schedule run from web UI", "A worker will enqueue one extra job. The next run is unchanged.", (*schedule.Store).RunNow},
	"delete": {"stored schedule deleted from web UI", "The schedule was deleted.", (*schedule.Store).Delete},
}

// changeStored applies an action to the stored schedule that the form names.
func (h *handler) changeStored(w http.ResponseWriter, r *http.Request, do string) {
	store, err := h.findStore(r)
	change, known := storedChanges[do]
	if !known {
		err = unknownAction(do)
	}
	t, invalid := readTicket(r.PostFormValue(ticketField))
	if err := cmp.Or(err, invalid); err != nil {
		h.fail(w, r, err)
		return
	}
	if t != "" {
		t += ticket(do) // a row's buttons share one form
	}
	back := readStoredQuery(r, store).String()
	if !h.useTicket(r.Context(), t) {
		h.showDone(w, r, http.StatusConflict, alreadyDone{Text: submittedText + " " + change.report, Back: back})
		return
	}
	ctx, cancel := detach(r.Context())
	defer cancel()
	name := r.PostFormValue("entry")
	err = h.logChange(ctx, change.apply(store.Store, ctx, name), change.logged, "store", store.key, "entry", cut(name, excerptSize))
	if err != nil {
		h.returnTicket(ctx, t)
	}
	switch {
	case do == "delete" && errors.Is(err, schedule.ErrNoEntry):
		text := fmt.Sprintf("The schedule “%s” had already been deleted.", cut(name, excerptSize))
		h.showDone(w, r, http.StatusGone, alreadyDone{Text: text, Back: back})
	case err != nil:
		h.fail(w, r, err)
	default:
		redirect(w, back+"&result="+do)
	}
}
