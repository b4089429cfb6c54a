package history

import (
	"slices"
	"strconv"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
)

// This file makes the outcome of a call of child jobs final.
//
// While a handler only returns the error of a call, a resume may run the failed children again. Once the handler goes
// past the call, it may have acted on their failure. So the outcome is stored before a later call starts in the
// branch, with the entry of a step or iteration around the call, or before the ack.

// maxOutcome limits the results and errors that a call stores, and also its arguments.
const maxOutcome = 64 << 10

// Ended is a call whose children have all ended, and that is not final yet.
type Ended struct {
	workflow.Final
	entry steplog.Entry // with its Outcome
}

// OutcomeOf returns the whole outcome of a call whose children have ended.
func OutcomeOf(call steplog.Entry, children []workflow.Child) *steplog.Outcome {
	o := &steplog.Outcome{Children: make([]steplog.Child, call.Count), HasResults: true, HasArgs: true}
	for _, child := range children {
		i, err := strconv.Atoi(child.Message.Headers.Get(workflow.ChildHeader))
		if err != nil || i < 0 || i >= call.Count {
			continue // a handler has added it to the batch
		}
		o.Children[i] = steplog.Child{ID: child.ID, State: string(child.Final), Args: child.Message.Body, Encoding: child.Message.ContentEncoding}
		if child.Final != sqlq.FinalSucceeded {
			o.Children[i].Cause = child.Cause
		} else if len(child.Result) > 0 {
			o.Children[i].Result = child.Result
		}
	}
	return o
}

// storable returns the part of an outcome that the parent stores.
func storable(whole *steplog.Outcome) *steplog.Outcome {
	results, args := 0, 0
	for _, child := range whole.Children {
		results += len(child.Result) + len(child.Cause)
		args += len(child.Args)
	}
	o := &steplog.Outcome{Children: slices.Clone(whole.Children), HasResults: results < maxOutcome}
	o.HasArgs = o.HasResults && args < maxOutcome
	for i := range o.Children {
		child := &o.Children[i]
		if !o.HasResults {
			child.Result, child.Cause = nil, ""
		}
		if !o.HasArgs {
			child.Args, child.Encoding = nil, ""
		}
	}
	return o
}

// ChildrenEnded records that the handler learns how the children of a call have ended, and returns their outcome.
// call is the entry of c, or one of its [Call.OpenCalls].
func (c *Call) ChildrenEnded(call steplog.Entry, children []workflow.Child) *steplog.Outcome {
	whole := OutcomeOf(call, children)
	call.Outcome = storable(whole)
	call.WaitsAfter = steplog.Run{}
	call.Revive = false
	call.Tries = nil
	ended := &Ended{entry: call, Final: workflow.Final{Batch: call.Batch, Release: call.Outcome.HasArgs}}
	for _, child := range children {
		if child.Final != sqlq.FinalSucceeded {
			ended.Failed = append(ended.Failed, child)
		}
	}
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	c.h.ended[call.Name] = ended
	c.branch.passed = append(c.branch.passed, call.Name)
	return whole
}

// finals returns those of the named calls that can become final, and that match. While a worker could not read the
// outcome, a call stays as it is.
func (h *History) finals(names []string, matches func(*Ended) bool) (all []*Ended) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		if e := h.ended[name]; e != nil && h.stored.allows(e.entry.Format()) && matches(e) {
			all = append(all, e)
		}
	}
	return all
}

func anyCall(*Ended) bool { return true }

// Passed returns the change that must be stored before the call starts. A failed step that is called again reads its
// children again, so the handler has not gone past those.
func (c *Call) Passed() Change {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	b := c.branch
	b.passed = slices.DeleteFunc(b.passed, func(name string) bool { return h.ended[name] == nil })
	if b.firstFailure(stops) != nil {
		return Change{}
	}
	return Change{Final: h.finals(b.passed, anyCall)}
}

// Finishing returns the change that stores the result or the final failure of the call's function, and makes the
// calls final that the function has seen end.
func (c *Call) Finishing(entry steplog.Entry) Change {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	change := Storing(entry)
	c.h.stored.readable = max(c.h.stored.readable, entry.Format()) // the job gets that format anyway
	change.Final = c.h.finals(c.inner.passed, anyCall)
	return change
}

// OpenCalls returns the calls inside a stored step that are not final, and could be. Those of a failed Try may still
// be running. Those of another step were stored in format 1.
func (c *Call) OpenCalls() (calls []steplog.Entry) {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	names := c.nested
	if c.Entry.Failure != nil {
		names = h.stored.inColumn
	}
	for _, name := range names {
		e, _ := h.current(name)
		if e.IsOpenCall() && h.stored.allows(2) && (c.Entry.Failure == nil || slices.Contains(e.Tries, c.Entry.Name)) {
			calls = append(calls, e)
		}
	}
	return calls
}

// Ending returns the change that makes the given calls final, whose children have all ended.
func (h *History) Ending(calls []steplog.Entry) Change {
	h.mu.Lock()
	defer h.mu.Unlock()
	names := make([]string, len(calls))
	for i, e := range calls {
		names[i] = e.Name
	}
	return Change{Final: h.finals(names, anyCall)}
}

// NeededBatches returns the batches whose children the run may have to read, so that one query can serve all calls.
func (h *History) NeededBatches() (batches []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range h.stored.entries {
		parent, _ := h.stored.find(e.Parent)
		isSkipped := parent.Kind == steplog.Step && parent.Failure == nil
		if e.IsOpenCall() || e.Batch != "" && !isSkipped && !e.Outcome.HasResults {
			batches = append(batches, e.Batch)
		}
	}
	return batches
}
