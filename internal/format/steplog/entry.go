package steplog

import (
	"encoding/json"
	"fmt"
	"time"
)

// The kinds of entry.
const (
	Step  = "step"
	Loop  = "loop"
	Sleep = "sleep"
	// Await is a wait for a signal. It is named by [SignalName], and keeps the signal's value.
	Await = "await"
	// First is a wait for the earliest of several signals and mailboxes, or for one mailbox. It keeps the value.
	First = "first"
	// Signal is a stored signal that the handler has not awaited yet. It is read, but never written: an unread
	// signal stays in its own row.
	Signal = "signal"
	// Children is a call of child jobs.
	Children = "children"

	// Begun marks the name of a step that has no result yet. It says which scope owns the name.
	Begun = "begun"
	// Retired marks a name that a finished iteration has used, so that no other scope gets its key. With a Digest, it
	// marks a signal that a First has received.
	Retired = "retired"
)

// Entry is one finished step, a loop that has finished at least one iteration, a wait, a signal or a mark.
type Entry struct {
	Name       string          `json:"name"`
	Kind       string          `json:"kind"`
	Position   int             `json:"n,omitempty"`          // orders the column and the rows; 0 follows all others
	At         time.Time       `json:"at,omitzero"`          // when it was last stored
	Value      json.RawMessage `json:"value,omitempty"`      // the result, the cursor or the signal
	Iterations int             `json:"iterations,omitempty"` // finished iterations of a loop
	More       bool            `json:"more,omitempty"`       // the loop is unfinished
	Until      time.Time       `json:"until,omitzero"`       // the end of a sleep, or the deadline of an Await or First

	// Old entries may lack both of these.
	Scope  string `json:"scope,omitempty"`  // the loop iteration that it belongs to, or "/"
	Parent string `json:"parent,omitempty"` // the Name of the enclosing step in that scope, if any

	Result json.RawMessage `json:"result,omitempty"` // the job's result, if the step has set it
	// Loss says which part of the result or cursor JSON has lost. Damaged then has the rest, and Value is
	// empty, so that a release without these fields cannot replay it.
	Loss    string          `json:"loss,omitempty"`
	Damaged json.RawMessage `json:"damaged,omitempty"`

	// Starts counts the starts of a Begun step that has its own attempt limit.
	Starts int `json:"starts,omitempty"`
	// Failure is the final failure of a Step, or the failure of the last start of a Begun one.
	Failure *Failure `json:"failure,omitempty"`

	// WaitsAfter is the latest run that has stopped at this Await, First or Children.
	WaitsAfter Run `json:"waits_after,omitzero"`

	Received time.Time `json:"received,omitzero"`   // when the signal arrived
	TimedOut bool      `json:"timed_out,omitempty"` // the wait has ended without a signal

	// Signals and Mailboxes are what a First waits for, and From is the one that it has received. Signals are named
	// by [SignalName].
	Signals   []string `json:"signals,omitempty"`
	Mailboxes []string `json:"mailboxes,omitempty"`
	From      string   `json:"from,omitempty"`

	Batch   string   `json:"batch,omitempty"`   // of the children; empty if there are none
	Count   int      `json:"count,omitempty"`   // of the children
	Digest  string   `json:"digest,omitempty"`  // of their arguments, or of a signal whose Value is dropped
	Revive  bool     `json:"revive,omitempty"`  // the job was resumed, and its failed children are yet to run again
	Tries   []string `json:"tries,omitempty"`   // the names of the calls of job.Try around the children
	Outcome *Outcome `json:"outcome,omitempty"` // set once the call is final
}

// Outcome is how the children of a call have ended.
type Outcome struct {
	Children []Child `json:"jobs"` // in the order of the arguments
	// Large results and arguments stay in the children's rows. HasArgs implies HasResults.
	HasResults bool `json:"has_results,omitempty"`
	HasArgs    bool `json:"has_args,omitempty"`
}

// Child is one child job that has ended. It is zero if the job was deleted.
type Child struct {
	ID       string          `json:"id,omitempty"`
	State    string          `json:"state,omitempty"` // an sqlq.FinalState
	Result   json.RawMessage `json:"result,omitempty"`
	Cause    string          `json:"error,omitempty"`
	Args     []byte          `json:"args,omitempty"`
	Encoding string          `json:"encoding,omitempty"` // of Args
}

// IsMark reports whether e only reserves a name.
func (e Entry) IsMark() bool { return e.Kind == Begun || e.Kind == Retired }

// IsOpenCall reports whether e is a call of children whose outcome can still change.
func (e Entry) IsOpenCall() bool { return e.Batch != "" && e.Outcome == nil }

// IsAwait reports whether e is a wait for signals: an Await or a First.
func (e Entry) IsAwait() bool { return e.Kind == Await || e.Kind == First }

// IsOpenAwait reports whether e is a wait for signals that has neither received one nor timed out.
func (e Entry) IsOpenAwait() bool { return e.IsAwait() && e.Received.IsZero() && !e.TimedOut }

// Format returns the oldest format that can hold e.
func (e Entry) Format() int {
	if e.Starts > 0 || e.Failure != nil || e.Outcome != nil || e.Kind == First {
		return 2
	}
	return 1
}

// Size estimates the bytes of e as JSON in UTF-8.
func (e Entry) Size() int {
	const ofMembers, ofMark, ofChild = 80, 30, 30
	size := len(e.Name) + len(e.Scope) + len(e.Parent) + len(e.Value) + len(e.Result) + len(e.Damaged) + len(e.Digest)
	if e.Failure != nil {
		size += len(e.Failure.Text)
	}
	if e.Outcome != nil {
		for _, c := range e.Outcome.Children {
			size += ofChild + len(c.ID) + len(c.Result) + len(c.Cause) + len(c.Args)
		}
	}
	if e.IsMark() {
		return size + ofMark
	}
	return size + ofMembers
}

// Status describes the entry to an operator.
func (e Entry) Status() string {
	switch {
	case e.Kind == Sleep && time.Until(e.Until) > 0:
		return "sleeps until " + e.Until.UTC().Format(time.RFC3339)
	case e.Kind == Sleep:
		return "slept until " + e.Until.UTC().Format(time.RFC3339)
	case e.From != "":
		return fmt.Sprintf("received %q at %s", e.From, e.Received.UTC().Format(time.RFC3339))
	case !e.Received.IsZero():
		return "received at " + e.Received.UTC().Format(time.RFC3339)
	case e.TimedOut:
		return "timed out at " + e.Until.UTC().Format(time.RFC3339)
	case e.IsAwait():
		return e.awaitStatus()
	case e.Kind == Children && e.Count == 1:
		return "started 1 child job"
	case e.Kind == Children:
		return fmt.Sprintf("started %d child jobs", e.Count)
	case e.Failure != nil:
		return "failed, and does not run again"
	case e.Loss != "":
		return "ran, but its result lost data in JSON"
	case e.More:
		return fmt.Sprintf("unfinished after iteration %d", e.Iterations)
	case e.Kind == Loop:
		return fmt.Sprintf("finished after iteration %d", e.Iterations)
	}
	return "finished"
}
