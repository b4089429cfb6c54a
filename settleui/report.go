package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

const endedEarlyText = "The operation ended early. The log of the process that ran it has the reason."

// report is the progress or the result of an operation.
type report struct {
	Action               *action
	Total, Done, Refused int
	Expired              int // dead letters that a redrive has left
	Refusals             []refusal
	Err                  string
	Running              bool
	Ended                time.Time // zero if it is running or ran in another process
	Progress             string    // the address of the progress page, on a list while it is running

	id string
}

// refusal is one reason why jobs or dead letters were not changed.
type refusal struct {
	Why   string
	Count int
}

func (w *work) report() report {
	w.mu.Lock()
	t := w.tally
	err := w.err
	ended := w.ended
	w.mu.Unlock()
	r := report{id: w.id, Action: w.action, Total: cmp.Or(t.total, w.total), Done: t.done, Refused: t.refused, Expired: t.expired, Running: ended.IsZero(), Ended: ended}
	switch {
	case errors.Is(err, context.Canceled):
		r.Err = "Stopped before completion."
	case err != nil:
		r.Err = err.Error()
	}
	for _, reason := range t.reasons {
		why := reason.Error()
		i := slices.IndexFunc(r.Refusals, func(known refusal) bool { return known.Why == why })
		if i < 0 {
			i = len(r.Refusals)
			r.Refusals = append(r.Refusals, refusal{Why: why})
		}
		r.Refusals[i].Count++
	}
	return r
}

// summary encodes the counts of a finished operation for an address, so that any replica can show
// them. It holds no free text, because anyone can write a link.
func (r report) summary() string {
	text := fmt.Sprintf("%s.%s.%d.%d.%t", r.id, r.Action.Do, r.Done, r.Refused, r.Err != "")
	if r.Expired > 0 {
		text += "." + strconv.Itoa(r.Expired)
	}
	return text
}

// parseSummary reverses summary. It returns nil for anything else.
func parseSummary(text string) *report {
	fields := strings.Split(text, ".")
	if len(fields) == 5 {
		fields = append(fields, "0")
	}
	if len(fields) != 6 {
		return nil
	}
	expired, expiredErr := strconv.Atoi(fields[5])
	done, doneErr := strconv.Atoi(fields[2])
	refused, refusedErr := strconv.Atoi(fields[3])
	for _, a := range []*action{runNow, runAgain, setPriority, cancelJobs, redrive, deleteLetters} {
		if a.Do == fields[1] && doneErr == nil && refusedErr == nil && expiredErr == nil {
			r := &report{id: fields[0], Action: a, Done: done, Refused: refused, Expired: expired}
			if fields[4] == "true" {
				r.Err = endedEarlyText
			}
			return r
		}
	}
	return nil
}

// latestReport returns the report for the list at: of the operation that led there, or else of this
// process's latest one. It returns nil if there is nothing recent to report.
func (h *handler) latestReport(q queue, at address) *report {
	place := h.placeOf(q, at)
	if linked := parseSummary(at.Result); linked != nil {
		if w := h.findWork(place, linked.id); w != nil && linked.id != "" {
			return h.sees.report(w.report())
		}
		return linked
	}
	w := h.findWork(place, "")
	if w == nil {
		return nil
	}
	r := w.report()
	if r.Running {
		r.Progress = w.address(at)
	} else if time.Since(r.Ended) > showsDone {
		return nil
	}
	return h.sees.report(r)
}
