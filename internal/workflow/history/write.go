package history

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
)

// This file computes what a write changes. It visits only the names that can have changed, so that the cost of a
// step does not grow with the number of earlier ones.

// Change is what a caller wants to store. The zero Change stores only what earlier calls have left to the next write.
type Change struct {
	Put   []steplog.Entry // each replaces the entry with its name
	Final []*Ended        // the calls of children that become final
	Taken string          // see [steplog.Write]
}

// Storing returns the change that stores one entry.
func Storing(e steplog.Entry) Change { return Change{Put: []steplog.Entry{e}} }

// IsEmpty reports whether c is the zero Change.
func (c Change) IsEmpty() bool { return len(c.Put) == 0 && len(c.Final) == 0 }

// HasFailures reports whether c makes a call final that has a failed child.
func (c Change) HasFailures() bool {
	return slices.ContainsFunc(c.Final, func(e *Ended) bool { return len(e.Failed) > 0 })
}

// Revision is a version of the stored steps that may not be stored yet. It is valid until the history adopts one.
type Revision struct {
	steplog.Write
	// Finals must be applied in the transaction of the write; see [workflow.Write].
	Finals []workflow.Final

	layout
	edits    map[string]*steplog.Entry // by name; nil removes the entry
	swept    []string                  // the names whose iteration has finished
	unswept  bool                      // finished iterations are left to a later write
	progress bool
}

// Prepare returns the revision that a change leads to.
func (h *History) Prepare(change Change, now time.Time) (*Revision, error) {
	return h.prepare(change, now, true)
}

// PrepareAlone is like Prepare for a write that cannot apply Finals, and a change without Final. If a finished
// iteration has children to release, the iterations are left to a later write.
func (h *History) PrepareAlone(change Change, now time.Time) (*Revision, error) {
	return h.prepare(change, now, false)
}

func (h *History) prepare(change Change, now time.Time, mayRelease bool) (*Revision, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.unwritable {
		return nil, h.halted
	}
	r := &Revision{edits: map[string]*steplog.Entry{}}
	r.Taken = change.Taken
	for name, e := range h.names.amended {
		r.edits[name] = &e
	}
	for _, call := range change.Final {
		if h.ended[call.entry.Name] == call { // a concurrent step may have made it final
			r.edits[call.entry.Name] = new(call.entry)
			r.Finals = append(r.Finals, call.Final)
			r.progress = true
		}
	}
	finishesIteration := false
	for _, e := range change.Put {
		// The job's latest result replaces the earlier one.
		if holder, found := h.current(h.stored.resultIn); found && e.Result != nil {
			holder.Result = nil
			r.edits[holder.Name] = &holder
		}
		r.edits[e.Name] = &e
		r.progress = r.progress || e.Kind == steplog.Step || e.Kind == steplog.Loop || e.IsAwait() && !e.IsOpenAwait()
		finishesIteration = finishesIteration || e.Kind == steplog.Loop
	}

	// An iteration finishes when its loop is stored. An abandoned step may also arrive after that.
	candidates := slices.Collect(maps.Keys(r.edits))
	if finishesIteration || !h.names.swept {
		candidates = slices.AppendSeq(candidates, maps.Keys(h.names.inLoops))
	}
	h.sweep(r, slices.Compact(slices.Sorted(slices.Values(candidates))), mayRelease)
	if err := h.stored.place(r, now); err != nil {
		return nil, settle.Permanent(err)
	}
	return r, nil
}

// sweep drops those of the named entries that belong to a finished iteration.
func (h *History) sweep(r *Revision, names []string, mayRelease bool) {
	find := func(name string) steplog.Entry {
		if e := r.edits[name]; e != nil {
			return *e
		}
		return h.stored.entries[name]
	}
	r.swept = slices.DeleteFunc(names, func(name string) bool { return !h.isOver(find(name).Scope, find) })
	holdsChildren := func(name string) bool {
		e := find(name)
		return e.Batch != "" && (e.Outcome == nil || !e.Outcome.HasArgs)
	}
	if r.unswept = !mayRelease && slices.ContainsFunc(r.swept, holdsChildren); r.unswept {
		r.swept = nil
	}
	for _, name := range r.swept {
		e := find(name)
		if holdsChildren(name) {
			r.release(e.Batch, h.ended[name])
		}
		switch {
		case strings.HasPrefix(name, e.Scope):
			r.edits[name] = nil
		case e.Kind != steplog.Await && e.Kind != steplog.Begun:
			r.edits[name] = &steplog.Entry{Name: name, Kind: steplog.Retired}

		// An Await stays, so that its signal cannot be received again. The mark of a failed step keeps its scope
		// for [Call.RetriesWithNewKey]. Both are written again only if they shrink.
		case e.Value != nil:
			e.Digest = steplog.DigestOf(e.Value)
			e.Value = nil
			r.edits[name] = &e
		case e.Starts > 0:
			e.Starts, e.Failure = 0, nil
			r.edits[name] = &e
		}
	}
}

// release makes r release the children of a call. ended is nil unless this run has seen them end.
func (r *Revision) release(batch string, ended *Ended) {
	final := workflow.Final{Batch: batch, Release: true}
	if ended != nil {
		final.Failed = ended.Failed
	}
	r.Finals = append(slices.DeleteFunc(r.Finals, func(f workflow.Final) bool { return f.Batch == batch }), final)
}

// Adopt records that r has committed.
func (h *History) Adopt(r *Revision) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, name := range r.swept {
		delete(h.names.inLoops, name)
		if r.edits[name] == nil {
			delete(h.names.uses, name)
		}
	}
	for name, e := range r.edits {
		delete(h.names.amended, name)
		if e == nil || !e.IsOpenCall() {
			delete(h.ended, name)
		}
		if e == nil {
			h.stored.remove(name)
		} else {
			h.stored.put(*e)
		}
	}
	h.stored.layout = r.layout
	h.names.swept = !r.unswept
	h.progressed = h.progressed || r.progress && !h.closed
}

// Head returns the [steplog.Head] of the stored column.
func (h *History) Head() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.stored.head
}

// Waiting returns e as a new wait stores it.
func (h *History) Waiting(e steplog.Entry) steplog.Entry {
	h.mu.Lock()
	defer h.mu.Unlock()
	e.WaitsAfter = h.waitingRun()
	return e
}
