package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file applies Options.MaySee.

// Field is a part of jobs and messages that [Options].MaySee can hide. Later releases may add fields, so
// let MaySee name the visible ones.
type Field string

// The fields that can be hidden. IDs, types, times and the names of queues and batches are always shown.
const (
	// FieldArguments is the body. Hiding it also hides unique keys, which may contain arguments,
	// and the values of signals.
	FieldArguments Field = "arguments"
	// FieldKeys is Message.Key, unique keys, and the keys in shared limits.
	FieldKeys Field = "keys"
	// FieldHeaders is the headers, their values in shared limits, CorrelationID and ReplyTo.
	FieldHeaders Field = "headers"
	// FieldProgress is the progress that a handler reports.
	FieldProgress Field = "progress"
	// FieldSteps is the names, results and cursors of durable steps, and the steps that a job waits for.
	// Hiding it also hides the values of signals.
	FieldSteps Field = "steps"
	// FieldResults is the result that a handler stores.
	FieldResults Field = "results"
	// FieldErrors is the errors, stack traces and snooze texts of jobs, and the errors of subscriptions
	// and services.
	FieldErrors Field = "errors"
)

// These texts replace a value where its absence would mislead.
const (
	hiddenText  = "(hidden)"
	hiddenError = "(error hidden)"
)

// visibility is what one request may see. The zero value hides everything.
type visibility struct {
	Arguments, Keys, Headers, Progress, Steps, Results, Errors bool

	All    bool
	Hidden string // the names of the hidden fields, for display
}

func newVisibility(r *http.Request, maySee func(*http.Request, Field) bool) visibility {
	var hidden []string
	sees := func(f Field) bool {
		if maySee == nil || maySee(r, f) {
			return true
		}
		hidden = append(hidden, string(f))
		return false
	}
	v := visibility{
		Arguments: sees(FieldArguments), Keys: sees(FieldKeys), Headers: sees(FieldHeaders), Progress: sees(FieldProgress),
		Steps: sees(FieldSteps), Results: sees(FieldResults), Errors: sees(FieldErrors),
	}
	v.All = len(hidden) == 0
	v.Hidden = strings.Join(hidden, ", ")
	return v
}

// UniqueKeys reports whether unique keys are visible. The Key filter needs that, because it matches them.
func (v visibility) UniqueKeys() bool { return v.Keys && v.Arguments }

// signals reports whether the values of signals are visible. A value is first the arguments of the job that
// delivers it, and then a step of its target.
func (v visibility) signals() bool { return v.Arguments && v.Steps }

// in returns what is visible of the jobs in a group of a queue table.
func (v visibility) in(group string) visibility {
	if workflow.IsSignalQueue(group) {
		v.Arguments = v.signals()
	}
	return v
}

// checkSignalFilter rejects a filter by argument that could match the hidden values of signals.
func (h *handler) checkSignalFilter(ctx context.Context, at address) error {
	if at.Argument == "" || h.sees.signals() {
		return nil
	}
	isSignals := func(q queue) bool { return q.jobs != nil && workflow.IsSignalQueue(q.jobs.Table().GroupValue) }
	var covered []queue
	if at.Source != "" {
		q, err := h.findAt(ctx, at)
		if err != nil {
			return err
		}
		covered = []queue{q}
	}
	if at.Source == "" || covered[0].whole != nil {
		var errs []error
		if covered, _, errs = h.queues(ctx); len(errs) > 0 {
			return errs[0]
		}
	}
	if slices.ContainsFunc(covered, isSignals) {
		return h.sees.deny("the filter by argument over signals")
	}
	return nil
}

// limitKeys reports whether the values that a limit distinguishes are visible.
func (v visibility) limitKeys(by control.By) bool {
	if _, isHeader := headerOf(by); isHeader {
		return v.Headers
	}
	return v.Keys || by != control.ByKey
}

// errHidden reports a request that would reveal a hidden field.
var errHidden = errors.New("some fields are hidden from you")

func (v visibility) deny(what string) error {
	return fmt.Errorf("%s is not available, because %w (%s); see settleui.Options.MaySee", what, errHidden, v.Hidden)
}

// check rejects an address whose answer would depend on hidden text.
func (v visibility) check(at address) error {
	selectsJobs := at.Source != "" || at.View == "search"
	switch {
	case v.All:
	case at.Body:
		return v.deny("downloading")
	case at.Edit:
		return v.deny("editing")
	case selectsJobs && at.Text != "":
		return v.deny("text search")
	case selectsJobs && at.Key != "" && !v.UniqueKeys():
		return v.deny("the filter by key")
	case at.Argument != "" && !v.Arguments:
		return v.deny("the filter by argument")
	case at.HasCause() && !v.Errors:
		return v.deny("the filter by cause")
	case at.Key != "" && !v.limitKeys(control.By(at.By)):
		return v.deny("a limit for one value")
	}
	return nil
}

// message returns a copy of m without the hidden fields.
func (v visibility) message(m settle.Message) *settle.Message {
	if !v.Arguments {
		m.Body = nil
	}
	if !v.Keys {
		m.Key = ""
	}
	if !v.Headers {
		m.Headers = nil
		m.CorrelationID = ""
		m.ReplyTo = ""
	}
	return &m
}

// record returns a copy of j without the hidden parts of its record.
func (v visibility) record(j sqlq.Job) *sqlq.Job {
	if !v.Progress {
		j.Progress = sqlq.Progress{}
	}
	if !v.Steps {
		j.Steps = nil
	}
	if !v.Results {
		j.Result = nil
	}
	if !v.Errors {
		history := j.History
		j.History = nil
		for _, a := range history {
			a.Error = v.cause(a.Error)
			a.Stack = ""
			a.Note = ""
			j.History = append(j.History, a)
		}
	}
	return &j
}

// cause returns the text of an error, or hiddenError.
func (v visibility) cause(text string) string {
	if v.Errors || text == "" {
		return text
	}
	return hiddenError
}

// reason returns what a job waits for, without a hidden quote.
func (v visibility) reason(r waiting.Reason) string {
	isVisible := v.Errors
	switch r.Kind {
	case waiting.Sleep, waiting.Signal, waiting.Children:
		isVisible = v.Steps
	case waiting.Pause, waiting.Limit:
		isVisible = v.limitKeys(r.By)
	}
	if isVisible {
		return r.What
	}
	return cmp.Or(r.Plain, r.What)
}

// stallText returns the text of a stalled batch, without the member's reason if that may quote a hidden field.
func (v visibility) stallText(text string) string {
	if before, _, hasReason := strings.Cut(text, " waits for "); hasReason && !(v.Keys && v.Headers && v.Steps && v.Errors) {
		return before + " is waiting."
	}
	return text
}

func (v visibility) status(s settle.Status) settle.Status {
	if !v.Errors && s.Err != nil {
		s.Err = errors.New(hiddenError)
	}
	return s
}

// fleet removes the hidden text from the problems and the workers of f.
func (v visibility) fleet(f *control.Fleet) {
	for i, a := range f.Attention {
		f.Attention[i].Text = v.problemText(a)
		f.Attention[i].Err = v.cause(a.Err)
	}
	for _, w := range f.Workers {
		for i, q := range w.Queues {
			w.Queues[i].Err = v.cause(q.Err)
		}
	}
}

// problemText returns a.Text. Some kinds end with an error or paused keys after a colon, and others name limits.
func (v visibility) problemText(a control.Attention) string {
	seesLimits := v.Keys && v.Headers
	switch a.Kind {
	case symptom.Failing, symptom.Breaker, symptom.Paused:
		if before, _, quotes := strings.Cut(a.Text, ": "); quotes && (!v.Errors || a.Kind == symptom.Paused && !seesLimits) {
			return before + "."
		}
	case symptom.Batch:
		return v.stallText(a.Text)
	case symptom.Limited:
		if !seesLimits {
			return "Messages arrive faster than a limit admits them."
		}
	case symptom.Uncontrolled:
		if !seesLimits {
			return "A shared limit or pause has no effect, because no worker with Runtime.Control consumes this queue."
		}
	}
	return a.Text
}

// report returns r without the errors of an operation, which may quote any field.
func (v visibility) report(r report) *report {
	if !v.All {
		r.Refusals = nil
		r.ReadableReason = ""
		if r.Err != "" {
			r.Err = endedEarlyText
		}
	}
	return &r
}
