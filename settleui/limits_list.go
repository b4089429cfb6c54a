package settleui

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle/sqlq/control"
)

// This file searches and pages the shared limits.

// These are the numbers of a queue's limits for single values on one page.
const (
	limitsShown     = 25 // on the queue's own page
	limitsPreviewed = 10 // in the list of all queues
)

// listPage is the position of one page in a list.
type listPage struct {
	From, To, Total int    // From and To are the positions of the first and the last item, from 1
	Previous, Next  string // addresses, or empty

	at address // of this page
}

// Address returns the address of the page.
func (p listPage) Address() string { return p.at.String() }

// Remaining returns the number of items on later pages.
func (p listPage) Remaining() int { return p.Total - p.To }

// pageOf returns the page after skip items, or the last page if items have disappeared. at is the address
// of the first page.
func pageOf[T any](all []T, at address, skip, size int) ([]T, listPage) {
	if skip >= len(all) {
		skip = max(len(all)-1, 0) / size * size
	}
	after := func(n int) address {
		page := at
		if n > 0 {
			page.After = strconv.Itoa(n)
		}
		return page
	}
	p := listPage{From: skip + 1, To: min(skip+size, len(all)), Total: len(all), at: after(skip)}
	if skip > 0 {
		p.Previous = after(skip - size).String()
	}
	if p.To < len(all) {
		p.Next = after(p.To).String()
	}
	return all[skip:p.To], p
}

// matchesSearch reports whether name contains the text of a search field, in any case.
func matchesSearch(name, search string) bool {
	return strings.Contains(strings.ToLower(name), strings.ToLower(strings.TrimSpace(search)))
}

// findLimits returns the limits for single values whose key matches the search, exact matches first. An
// empty search returns all. No other search finds a hidden key, because that would reveal it.
func (v visibility) findLimits(all []control.Limit, search string) []control.Limit {
	var exact, others []control.Limit
	for _, l := range all {
		switch {
		case l.Key == "", search != "" && !v.limitKeys(l.By):
		case l.Key == strings.TrimSpace(search):
			exact = append(exact, l)
		case matchesSearch(l.Key, search):
			others = append(others, l)
		}
	}
	return append(exact, others...)
}

// findsValue reports whether a search matches a value of q that has its own limit or pause.
func (v visibility) findsValue(q control.Queue, search string) bool {
	return len(v.findLimits(q.Limits, search))+len(v.findPauses(q, search)) > 0
}

// hasPagesOfLimits reports whether a queue's limits need more than one page. After an error it reports
// false, and leaves the error to that page.
func (h *handler) hasPagesOfLimits(ctx context.Context, queue string) bool {
	shared, err := h.control().Queue(ctx, control.Exactly(queue))
	return err == nil && len(h.sees.findLimits(shared.Limits, "")) > limitsShown
}

// showLimits lists one page of the queues of the control table. A search selects a queue by its name, or
// by the keys of its limits and pauses.
func (h *handler) showLimits(w http.ResponseWriter, r *http.Request) {
	at := readAddress(r.URL.Query())
	skip, err := checkQueueList(address{After: at.After})
	if err != nil {
		h.fail(w, r, err)
		return
	}
	shared, err := h.sharedQueues(r.Context())
	if err != nil {
		h.fail(w, r, err)
		return
	}
	shared = slices.DeleteFunc(shared, func(q control.Queue) bool {
		return !matchesSearch(q.Name, at.Name) && !h.sees.findsValue(q, at.Name)
	})
	view := struct {
		frame
		At     address
		Queues []limitedQueue
		Page   listPage
	}{frame: h.frame("Limits", r), At: address{View: at.View, Name: at.Name}}
	shared, view.Page = pageOf(shared, view.At, skip, queuesShown)
	for _, q := range shared {
		search := at.Name
		if !h.sees.findsValue(q, search) { // only the queue's name matches
			search = ""
		}
		view.Queues = append(view.Queues, h.sees.newLimitedQueue(q, search, 0, limitsPreviewed, view.MayChange))
	}
	h.render(w, http.StatusOK, "limits", view)
}
