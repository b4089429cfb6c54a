package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/limitinput"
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
	Limits        []limitRow
	Page          listPage // of the limits for single values
	Searched      bool     // a search has selected them
	MayChange     bool
}

// limitRow is one limit and its current use.
type limitRow struct {
	control.Limit
	Address  string          // empty if its key is hidden
	Use      []control.Usage // the busiest keys first
	MoreKeys int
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
		return field + " = " + l.Key
	}
	return "each " + field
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
	at.Name = search
	var shown []control.Limit
	shown, view.Page = pageOf(v.findLimits(q.Limits, search), at, skip, size)
	at = view.Page.at
	general := slices.DeleteFunc(slices.Clone(q.Limits), func(l control.Limit) bool { return l.Key != "" })
	for _, limit := range slices.Concat(general, shown) {
		at.Limit = true
		at.By = string(limit.By)
		at.Key = limit.Key
		row := limitRow{Limit: limit, Address: at.String()}
		for _, use := range q.Usage {
			own := func(l control.Limit) bool { return l.By == use.By && l.Key == use.Key }
			if own(limit) || use.By == limit.By && limit.Key == "" && !slices.ContainsFunc(q.Limits, own) {
				use.Key = cut(use.Key, excerptSize)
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

// limitInput is the content of the form that sets a limit. Effect is "exempt", or else "limit" or empty.
type limitInput struct {
	Effect, By, Header, Key string
	limitinput.Amounts
}

func inputOf(l control.Limit) limitInput {
	in := limitInput{By: string(l.By), Key: l.Key, Amounts: limitinput.Of(l)}
	if name, ok := headerOf(l.By); ok {
		in.By = "header"
		in.Header = name
	}
	if isExemption(l) {
		in.Effect = "exempt"
	}
	return in
}

func readLimitInput(r *http.Request) limitInput {
	field := func(name string) string { return strings.TrimSpace(r.PostFormValue(name)) }
	amounts := limitinput.Amounts{Concurrency: field("concurrency"), Rate: field("rate"), Burst: field("burst")}
	return limitInput{field("effect"), field("by"), field("header"), r.PostFormValue("key"), amounts}
}

// limit parses the form. Package control validates the combination of the values.
func (in limitInput) limit() (control.Limit, error) {
	l := control.Limit{By: control.By(in.By), Key: in.Key}
	if (in.By == "header") != (in.Header != "") {
		return l, errors.New("a limit for each value of a header needs a header name, and other limits take none")
	}
	if in.By == "header" {
		l.By = control.ByHeader(in.Header)
	}
	l, err := in.Parse(l)
	if err != nil {
		return l, fmt.Errorf("the limit was not set: %w", err)
	}
	return l, in.checkEffect(l)
}

// checkEffect returns an error if the parsed limit would not have the effect that the operator chose.
func (in limitInput) checkEffect(l control.Limit) error {
	switch in.Effect {
	case "", "limit":
		if isExemption(l) {
			return errors.New("the limit was not set: enter a concurrency, a rate or both, or choose to exempt one value")
		}
	case "exempt":
		if l.Key == "" {
			return errors.New("nothing was changed: an exemption needs the value to exempt; to lift a general limit, remove it")
		}
		if !isExemption(l) || l.Burst > 0 {
			return errors.New("nothing was changed: an exemption has no concurrency, rate or burst; clear them, or choose to limit")
		}
	default:
		return fmt.Errorf("unknown effect %q: use limit or exempt", cut(in.Effect, excerptSize))
	}
	return nil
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
	view := struct {
		frame
		At    address
		Queue limitedQueue
		Input limitInput
		Err   error
	}{frame: h.frame("Pause and limits", r), At: at, Err: rejected}
	view.Queue = h.sees.newLimitedQueue(shared, at.Name, skip, limitsShown, view.MayChange)
	if rejected != nil {
		view.Input = readLimitInput(r)
		h.render(w, statusOf(rejected), "control", view)
		return
	}
	for _, l := range shared.Limits {
		if at.Limit && string(l.By) == at.By && l.Key == at.Key {
			view.Input = inputOf(l)
		}
	}
	h.render(w, http.StatusOK, "control", view)
}

// changeControl applies a form of showControl.
func (h *handler) changeControl(w http.ResponseWriter, r *http.Request, at address, do string) {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	next := address{View: at.View, Queue: at.Queue, Name: at.Name, After: at.After}
	var err error
	switch {
	case do == "pause" || do == "resume":
		err = h.pauseShared(r, at.Queue, do)
	case do == "set limit":
		in := readLimitInput(r)
		err = h.setLimit(ctx, at.Queue, in)
		if err == nil && in.Key != "" && h.hasPagesOfLimits(ctx, at.Queue) {
			next.Name = in.Key
			next.After = ""
		}
	case do == "remove limit" && at.Limit:
		err = h.control().RemoveLimit(ctx, control.Exactly(at.Queue), control.By(at.By), at.Key)
		err = h.logChange(ctx, err, "limit removed from web UI", "queue", at.Queue, "by", at.By, "key", at.Key)
	default:
		err = unknownAction(do)
	}
	if err != nil {
		h.showControl(w, r, at, err)
		return
	}
	redirect(w, next.String())
}

func (h *handler) setLimit(ctx context.Context, queue string, in limitInput) error {
	l, err := in.limit()
	if err != nil {
		return inputError{err}
	}
	if l.Key != "" && !h.sees.limitKeys(l.By) { // its use would show whether the key exists
		return h.sees.deny("a limit for one value")
	}
	if err := h.checkLosses(ctx, queue, in, l); err != nil {
		return err
	}
	err = h.control().SetLimit(ctx, control.Exactly(queue), l)
	if _, invalid := errors.AsType[*settle.ConfigError](err); invalid {
		return inputError{fmt.Errorf("the limit was not set: %w", err)}
	}
	return h.logChange(ctx, err, "limit set from web UI", "queue", queue, "by", string(l.By), "key", l.Key,
		"concurrency", l.Concurrency, "rate", l.Rate, "burst", l.Burst)
}

// checkLosses rejects l if an empty field of its form would lift a part of the limit that applies now.
func (h *handler) checkLosses(ctx context.Context, queue string, in limitInput, l control.Limit) error {
	shared, err := h.control().Queue(ctx, control.Exactly(queue))
	losses, replaced := in.Losses(l, shared.Limits)
	if err != nil || len(losses) == 0 || in.Effect == "exempt" {
		return err
	}
	var fixes []string
	for _, lost := range losses {
		fixes = append(fixes, fmt.Sprintf("enter the %s %s to keep it, or none to lift it", lost.Name, lost.Value))
	}
	return inputError{fmt.Errorf("the limit was not set: an empty field has a value in the limit that applies now (%s); %s", replaced, strings.Join(fixes, "; "))}
}
