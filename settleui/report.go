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

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
)

const endedEarlyText = "The operation ended early. The log of the process that ran it has the reason."

// report is the progress or the result of an operation.
type report struct {
	Action               *button
	Total, Done, Refused int
	Expired              int    // dead letters that a redrive has left
	Unknown              int    // dead letters whose change the server did not confirm
	UnknownIDs           string // the first of them; empty if it ran in another process
	Unreached            int    // confirmed, but without an outcome because of Err
	Refusals             []refusal
	Unfinished           int      // the matching jobs that a cancel has left
	Named                string   // the first of those jobs; empty if it ran in another process
	RunningList          string   // the address of the matching jobs that are running, or empty
	Readable             int      // deleted dead letters whose records the broker still has
	ReadableReason       string   // empty if it ran in another process
	Unnoticed            []string // warnings about finished batches; empty if it ran in another process
	Err                  string
	Running              bool
	Ended                time.Time // zero if it is running or ran in another process
	Progress             string    // the address of the progress page, on a list while it is running
	Scope                *scope    // nil if it is unknown

	id string
}

// scope names the list from which the jobs or dead letters of an operation were chosen.
type scope struct {
	List    string // such as "waiting jobs"
	Filters []figure
}

func scopeOf(at address) *scope {
	if at.isDead() {
		return &scope{"dead letters", at.filters()}
	}
	return &scope{at.State + " jobs", at.filters()}
}

// refusal is one reason why jobs or dead letters were not changed.
type refusal struct {
	Why   string
	Count int
}

func (w *work) report() report {
	w.mu.Lock()
	t := w.result
	err := w.err
	ended := w.ended
	unfinished := w.unfinished
	named := w.named
	unnoticed := w.unnoticed
	w.mu.Unlock()
	r := report{
		id: w.id, Action: w.action, Total: max(t.Total, w.total), Done: t.Done, Refused: t.Skipped + t.Failed + t.Missing, Expired: t.Expired,
		Running: ended.IsZero(), Ended: ended, Unfinished: unfinished, Named: named, RunningList: w.runningList,
		Readable: t.Readable, ReadableReason: t.ReadableReason, Unnoticed: unnoticed, Unknown: t.Unknown, UnknownIDs: nameLetters(t.Unknowns),
	}
	switch excess, isExcess := errors.AsType[*action.ExcessError](err); {
	case errors.Is(err, context.Canceled):
		r.Err = "Stopped before completion."
	case isExcess:
		r.Err = fmt.Sprintf("nothing was changed: %s match now, but %s were confirmed; select and confirm them again, or pause the queue first",
			many(excess.Matching, "job"), number(excess.Confirmed))
	case err != nil:
		r.Err = err.Error()
	}
	if err != nil && t.Handled() > 0 {
		r.Unreached = max(r.Total-t.Handled(), 0)
	}
	switch {
	case t.Missing == 0:
	case w.action.Noun == redrive.Noun:
		r.Refusals = []refusal{{"the dead letter had already been redriven or deleted", t.Missing}}
	default:
		r.Refusals = []refusal{{action.ErrMoved.Error(), t.Missing}}
	}
	for _, e := range t.Refusals {
		why := refusalText(w.action, e)
		i := slices.IndexFunc(r.Refusals, func(known refusal) bool { return known.Why == why })
		if i < 0 {
			i = len(r.Refusals)
			r.Refusals = append(r.Refusals, refusal{Why: why})
		}
		r.Refusals[i].Count++
	}
	if rest := t.Skipped + t.Failed - len(t.Refusals); rest > 0 {
		r.Refusals = append(r.Refusals, refusal{"further reasons were not kept", rest})
	}
	return r
}

// nameJobs lists the IDs and states of up to maxTicks jobs.
func nameJobs(jobs []action.Job) string {
	var names []string
	for _, job := range jobs[:min(len(jobs), maxTicks)] {
		names = append(names, fmt.Sprintf("#%s (%s)", cut(job.ID, excerptSize), job.Status))
	}
	if rest := len(jobs) - len(names); rest > 0 {
		names = append(names, "and "+number(rest)+" more")
	}
	return strings.Join(names, ", ")
}

// nameLetters lists the IDs of dead letters.
func nameLetters(letters []action.Refusal) string {
	var ids []string
	for _, l := range letters {
		ids = append(ids, cut(l.ID, excerptSize))
	}
	return strings.Join(ids, ", ")
}

// refusalText words the usual reasons without the job's id, so that a report can count them.
func refusalText(b *button, e action.Refusal) string {
	switch {
	case !e.Skipped, errors.Is(e.Err, action.ErrMoved):
		return e.Err.Error()
	case b == deleteJobs && errors.Is(e.Err, sqlq.ErrNotFound):
		return "the job had already been deleted"
	case b == deleteJobs && errors.Is(e.Err, sqlq.ErrInFlight):
		return "the job is locked, or one of its descendants is running"
	case errors.Is(e.Err, sqlq.ErrNotFound):
		return "the job had already finished or was cancelled"
	case errors.Is(e.Err, sqlq.ErrInFlight):
		return "the job is running"
	case errors.Is(e.Err, settle.ErrDuplicate):
		return "the job had already been run again since this confirmation was opened"
	}
	return "the job had changed its state"
}

// summary encodes the counts of a finished operation for an address, so that any replica can show
// them. It holds no free text, because anyone can write a link.
func (r report) summary() string {
	text := fmt.Sprintf("%s.%s.%d.%d.%t", r.id, r.Action.Do(), r.Done, r.Refused, r.Err != "")
	optional := []int{r.Expired, r.Unfinished, r.Readable, r.Unknown}
	for len(optional) > 0 && optional[len(optional)-1] == 0 {
		optional = optional[:len(optional)-1]
	}
	for _, n := range optional {
		text += "." + strconv.Itoa(n)
	}
	return text
}

// parseSummary reverses summary. It returns nil for anything else.
func parseSummary(text string) *report {
	fields := strings.Split(text, ".")
	if len(fields) < 5 || len(fields) > 9 {
		return nil
	}
	fields = append(fields, "0", "0", "0", "0") // the last four counts are optional
	unknown, unknownErr := strconv.Atoi(fields[8])
	readable, readableErr := strconv.Atoi(fields[7])
	unfinished, unfinishedErr := strconv.Atoi(fields[6])
	expired, expiredErr := strconv.Atoi(fields[5])
	done, doneErr := strconv.Atoi(fields[2])
	refused, refusedErr := strconv.Atoi(fields[3])
	for _, a := range []*button{runNow, runAgain, setPriority, cancelJobs, deleteJobs, redrive, deleteLetters} {
		if a.Do() == fields[1] && cmp.Or(doneErr, refusedErr, expiredErr, unfinishedErr, readableErr, unknownErr) == nil {
			r := &report{id: fields[0], Action: a, Done: done, Refused: refused, Expired: expired, Unfinished: unfinished, Readable: readable, Unknown: unknown}
			if fields[4] == "true" {
				r.Err = endedEarlyText
			}
			return r
		}
	}
	return nil
}

// reportOf returns the report of an operation, which another user may have started, as this request may see it.
func (h *handler) reportOf(w *work) *report {
	r := h.sees.report(w.report())
	if w.from.Source == "" {
		return r
	}
	r.Scope = scopeOf(w.from)
	if h.sees.check(w.from) != nil {
		r.Scope.Filters = []figure{{"Filter", hiddenText}}
		r.RunningList = ""
	}
	return r
}

// latestReport returns the report for the list at: of the operation that led there, or else of this
// process's latest one. It returns nil if there is nothing recent to report.
func (h *handler) latestReport(q queue, at address) *report {
	place := h.placeOf(q, at)
	if linked := parseSummary(at.Result); linked != nil {
		if w := h.findWork(place, linked.id); w != nil && linked.id != "" {
			return h.reportOf(w)
		}
		linked.RunningList = q.runningList(at)
		if at.State != "" { // the grouped dead letters have lost their filter by cause; see address.result
			linked.Scope = scopeOf(at)
		}
		return linked
	}
	w := h.findWork(place, "")
	if w == nil {
		return nil
	}
	r := h.reportOf(w)
	if r.Running {
		r.Progress = w.address(at)
	} else if time.Since(r.Ended) > showsDone {
		return nil
	}
	return r
}
