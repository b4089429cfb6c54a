package settleui

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/sqlq/control"
)

// keysShown is the most keys whose use is listed for one limit.
const keysShown = 10

// limitedQueue is a queue with its shared pause and limits.
type limitedQueue struct {
	Name, Address string
	Known         bool   // a consumer has used this name
	Closest       string // the most similar known name, if this one is unknown
	Pause         *sharedPause
	PausedKeys    []pausedKey
	Limits        []limitRow
	Page          listPage // of the limits for single values
	Searched      bool     // a search has selected them
	MayChange     bool
	DemandErr     string // why the jobs of the limits are unknown
}

// limitRow is one limit and its current use.
type limitRow struct {
	control.Limit
	Address  string          // empty if its key is hidden
	Use      []control.Usage // the busiest keys first
	MoreKeys int

	stored control.Limit // with its key, even if that is hidden
	// These are set only on the queue's own page; see addDemand.
	Ready              int
	AtLeast, Unmatched bool
}

// Scope describes the jobs that the limit applies to.
func (l limitRow) Scope() string {
	field := string(l.By)
	if name, ok := headerOf(l.By); ok {
		field = "header " + name
	}
	switch {
	case l.By == control.ByQueue:
		return "whole queue"
	case l.Key != "":
		return field + " = " + shownKey(l.Key)
	}
	return "each " + field
}

// shownKey quotes a key whose outer spaces a page would not show, or that could be taken for such a key.
func shownKey(key string) string {
	if search.Trim(key) != key || strings.HasPrefix(key, `"`) {
		return strconv.Quote(key)
	}
	return key
}

// Exempt reports whether the limit frees its key from the general limit.
func (l limitRow) Exempt() bool { return isExemption(l.Limit) }

func isExemption(l control.Limit) bool { return l.Concurrency == 0 && l.Rate == 0 }

// RateText returns the rate limit, or "" if there is none.
func (l limitRow) RateText() string {
	if l.Rate == 0 {
		return ""
	}
	text := strconv.FormatFloat(l.Rate, 'g', 6, 64) + "/s"
	if l.Burst > 0 {
		text += ", burst " + number(l.Burst)
	}
	return text
}

func headerOf(by control.By) (name string, ok bool) { return strings.CutPrefix(string(by), "header:") }

// newLimitedQueue returns the general limits of q, and one page of the limits for single values that
// match the search.
func (v visibility) newLimitedQueue(q control.Queue, search string, skip, size int, mayChange bool) limitedQueue {
	at := address{View: "limits", Queue: q.Name}
	view := limitedQueue{Name: q.Name, Address: at.String(), Known: q.Known, Closest: q.Closest, Pause: pauseOf(q), MayChange: mayChange}
	view.Searched = search != ""
	view.PausedKeys = v.findPauses(q, search)
	at.Name = search
	var shown []control.Limit
	shown, view.Page = pageOf(v.findLimits(q.Limits, search), at, skip, size)
	at = view.Page.at
	general := slices.DeleteFunc(slices.Clone(q.Limits), func(l control.Limit) bool { return l.Key != "" })
	for _, limit := range slices.Concat(general, shown) {
		at.Limit = true
		at.By = string(limit.By)
		at.Key = limit.Key
		row := limitRow{Limit: limit, stored: limit, Address: at.String()}
		for _, use := range q.Usage {
			own := func(l control.Limit) bool { return l.By == use.By && l.Key == use.Key }
			if own(limit) || use.By == limit.By && limit.Key == "" && !slices.ContainsFunc(q.Limits, own) {
				use.Key = shownKey(cut(use.Key, excerptSize))
				if !v.limitKeys(use.By) {
					use.Key = ""
				}
				row.Use = append(row.Use, use)
			}
		}
		if limit.Key != "" && !v.limitKeys(limit.By) {
			row.Key = hiddenText
			row.Address = ""
		}
		if len(row.Use) > keysShown {
			row.MoreKeys = len(row.Use) - keysShown
			row.Use = row.Use[:keysShown]
		}
		view.Limits = append(view.Limits, row)
	}
	return view
}

func (h *handler) sharedQueues(ctx context.Context) ([]control.Queue, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	return h.control().Queues(ctx)
}

// controlPage is one queue with the forms that change its pause and limits.
type controlPage struct {
	frame
	At    address
	Queue limitedQueue
	Err   error

	Edited     *limitRow // nil if the form sets a new limit
	Input      limitInput
	AsksSpaces bool // the key of Input needs a confirmation

	PauseLengths         []figure
	PauseFor, PauseUntil string
	PauseInput           limitInput
	PauseAsksSpaces      bool
}

// pauseLengths are the choices of the pause form: a duration, and its text.
var pauseLengths = []figure{{"", "until resumed"}, {"5m", "5 minutes"}, {"30m", "30 minutes"}, {"2h", "2 hours"}, {"24h", "24 hours"}}

// namesLimit reports whether l is the limit of the address.
func (a address) namesLimit(l control.Limit) bool {
	return a.Limit && string(l.By) == a.By && l.Key == a.Key
}

// showControl shows one queue with the forms that change it. rejected is the reason why the
// submitted form was not applied, or nil.
func (h *handler) showControl(w http.ResponseWriter, r *http.Request, at address, rejected error) {
	skip, err := checkQueueList(address{After: at.After})
	if err != nil {
		h.fail(w, r, cmp.Or(rejected, err))
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	shared, err := h.control().Queue(ctx, control.Exactly(at.Queue))
	if err != nil {
		h.fail(w, r, cmp.Or(rejected, err))
		return
	}
	view := controlPage{frame: h.frame("Pause and limits", r), At: at, Err: rejected, PauseLengths: pauseLengths}
	view.Queue = h.sees.newLimitedQueue(shared, at.Name, skip, limitsShown, view.MayChange)
	h.addDemand(ctx, &view.Queue, shared)
	if i := slices.IndexFunc(shared.Limits, at.namesLimit); i >= 0 {
		view.Edited = &limitRow{Limit: shared.Limits[i], Address: at.String()}
		view.Input = inputOf(shared.Limits[i])
	}
	switch r.PostFormValue("do") { // a rejected form keeps its input
	case "set limit":
		view.Input = readLimitInput(r)
		view.AsksSpaces = errors.Is(rejected, errOuterSpaces)
	case "pause":
		view.PauseFor = r.PostFormValue("for")
		view.PauseUntil = r.PostFormValue("until")
		view.PauseInput = readPauseInput(r)
		view.PauseAsksSpaces = errors.Is(rejected, errOuterSpaces)
	}
	h.render(w, statusOf(rejected), "control", view)
}

// changeControl applies a form of showControl.
func (h *handler) changeControl(w http.ResponseWriter, r *http.Request, at address, do string) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	next := address{View: at.View, Queue: at.Queue, Name: at.Name, After: at.After}
	var err error
	switch paused := readPauseInput(r); {
	case do == "pause" && paused.By+paused.Header+paused.Key != "":
		err = h.pauseKey(ctx, r, at.Queue, paused)
	case do == "resume value" && at.Limit:
		err = h.resumeKey(ctx, at)
	case do == "pause" || do == "resume":
		err = h.pauseShared(r, at.Queue, do)
	case do == "set limit":
		in := readLimitInput(r)
		err = h.setLimit(ctx, at, in)
		if err == nil && in.Key != "" && h.hasPagesOfLimits(ctx, at.Queue) {
			next.Name = in.Key
			next.After = ""
		}
	case do == "remove limit" && at.Limit:
		if err = h.removeLimit(ctx, at); errors.Is(err, control.ErrNoLimit) {
			h.showDone(w, r, http.StatusGone, alreadyDone{Text: "This limit had already been removed.", Back: next.String()})
			return
		}
	default:
		err = unknownAction(do)
	}
	if err != nil {
		h.showControl(w, r, at, err)
		return
	}
	redirect(w, next.String())
}

// removeLimit removes the limit of the address.
func (h *handler) removeLimit(ctx context.Context, at address) error {
	err := h.control().RemoveLimit(ctx, control.Exactly(at.Queue), control.By(at.By), at.Key)
	return h.logChange(ctx, err, "limit removed from web UI", "queue", at.Queue, "by", at.By, "key", at.Key)
}
