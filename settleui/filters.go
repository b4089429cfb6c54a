package settleui

import (
	"net/http"
	"net/url"

	"github.com/settlemq/settle/internal/ops/search"
)

// This file explains why a filter is invalid, or may not find what was pasted into it.

// trimmed returns the address without the characters that pasting adds to its filters.
func (a address) trimmed() address {
	for _, value := range []*string{&a.Text, &a.Type, &a.Key, &a.Queues, &a.Schedule, &a.Stored} {
		*value = search.Trim(*value)
	}
	a.ID = search.TrimID(a.ID)
	return a
}

// Pasted returns the filters that have outer spaces, or a # before the ID.
func (a address) Pasted() (found []figure) {
	trimmed := make(map[figure]bool)
	for _, f := range a.trimmed().filters() {
		trimmed[f] = true
	}
	for _, f := range a.filters() {
		if !trimmed[f] {
			found = append(found, f)
		}
	}
	return found
}

// Trimmed returns the address of the first page without those characters.
func (a address) Trimmed() string {
	a.After = ""
	return a.trimmed().String()
}

// invalidFilters is the page that keeps a rejected search in its form.
type invalidFilters struct {
	frame
	At    address
	Err   error
	Scope url.Values // the parameters that have no field
}

// rejectFilters answers a request whose filters are not well-formed.
func (h *handler) rejectFilters(w http.ResponseWriter, r *http.Request, at address, err error) {
	scope := at
	scope.After = ""
	scope.Ask = ""
	scope.Picks = nil
	view := invalidFilters{frame: h.frame("Invalid filter", r), At: at, Err: err}
	view.Scope, _ = url.ParseQuery(scope.String()[1:]) // it was just encoded
	for _, field := range []string{"text", "type", "key", "argument", "cause", "id", "queues", "schedule", "stored-schedule"} {
		view.Scope.Del(field)
	}
	h.render(w, statusOf(err), "invalidfilters", view)
}
