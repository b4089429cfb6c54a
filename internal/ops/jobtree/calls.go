package jobtree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file counts the children of a job's calls, and lists those that most need attention.

const (
	maxCalls    = 5  // the calls that a tree describes, unless more have failed
	maxChildren = 20 // of all those calls together
)

// Call is one Call or Map of a job.
type Call struct {
	Name  string `json:"name"`
	Batch string `json:"batch"`
	Count int    `json:"count"`
	// Status is nil if the batch cannot be read. Its counts are those that Progress describes.
	Status *batch.Status `json:"status,omitempty"`
	// Children has some of the Count children: first the failed ones, then the pending ones, and then the rest.
	Children []batch.Member `json:"-"`

	position int
	isFinal  bool
	// counts is the stored outcome of a final call, and otherwise the present states of the children. Deleted
	// children are Unknown. It is zero if the children cannot be read.
	counts batch.Counts
}

// failed counts the children that have ended without success, and were not cancelled.
func (c Call) failed() int { return c.counts.Failures() - c.counts.Cancelled }

// Progress describes the counts of the call.
func (c Call) Progress() string {
	if c.counts.Total == 0 {
		return fmt.Sprintf("%d started", c.Count)
	}
	text := fmt.Sprintf("%d of %d ended", c.counts.Total-c.counts.Pending, c.counts.Total)
	for i, n := range []int{c.failed(), c.counts.Cancelled, c.counts.Unknown} {
		if n > 0 {
			text += fmt.Sprintf(", %d %s", n, []string{"failed", "cancelled", "deleted or unknown"}[i])
		}
	}
	return text
}

// listOrder has the states in which children are listed, the most urgent first.
var listOrder = []batch.MemberState{
	batch.MemberDead, batch.MemberDropped, batch.MemberExpired, batch.MemberPending, batch.MemberCancelled, batch.MemberSucceeded,
}

// rows returns how many rows of the children are in a state.
func (c Call) rows(state batch.MemberState) int {
	n := c.counts
	if c.isFinal { // its dead and cancelled children were dropped, so that they never run again
		n.Dropped += n.Dead + n.Cancelled
		n.Dead, n.Cancelled = 0, 0
	}
	return []int{n.Dead, n.Dropped, n.Expired, n.Pending, n.Cancelled, n.Succeeded}[slices.Index(listOrder, state)]
}

// rank is lowest for the calls that most need attention.
func (c Call) rank() int {
	return slices.Index([]bool{c.failed() > 0, c.counts.Unknown > 0, c.counts.Pending > 0, c.counts.Cancelled > 0, true}, true)
}

// countCalls returns all calls among some entries, with their counts. A final call costs no statement.
func (r Reader) countCalls(ctx context.Context, entries []steplog.Entry) (calls []Call, err error) {
	var present map[string]batch.Counts
	if open := openBatches(entries); len(open) > 0 && r.Batches != nil {
		present, err = batch.ChildrenOf(r.Batches).Count(ctx, open)
	}
	for i, e := range entries {
		if e.Kind != steplog.Children || e.Batch == "" {
			continue
		}
		call := Call{Name: e.Name, Batch: e.Batch, Count: e.Count, position: i, isFinal: e.Outcome != nil}
		if call.isFinal {
			call.counts = withTotal(countOutcome(e.Outcome), e.Count)
		} else if present != nil && err == nil {
			call.counts = withTotal(present[e.Batch], e.Count)
		}
		calls = append(calls, call)
	}
	return calls, err
}

// openBatches returns the batches of the calls that are not final.
func openBatches(entries []steplog.Entry) (ids []string) {
	for _, e := range entries {
		if e.IsOpenCall() {
			ids = append(ids, e.Batch)
		}
	}
	return ids
}

func countOutcome(o *steplog.Outcome) batch.Counts {
	n := make(map[sqlq.FinalState]int)
	for _, child := range o.Children {
		n[sqlq.FinalState(child.State)]++
	}
	return batch.Counts{
		Succeeded: n[sqlq.FinalSucceeded], Dropped: n[sqlq.FinalDropped], Dead: n[sqlq.FinalDead], Expired: n[sqlq.FinalExpired], Cancelled: n[sqlq.FinalCancelled],
	}
}

// withTotal sets the total, and counts the missing children of a call as unknown.
func withTotal(c batch.Counts, started int) batch.Counts {
	known := c.Pending + c.Succeeded + c.Failures()
	c.Total = max(started, known+c.Unknown)
	c.Unknown = c.Total - known
	return c
}

// readCalls sets the calls of a tree: those with the lowest rank, and of one rank the latest.
func (r Reader) readCalls(ctx context.Context, t *Tree) error {
	calls, err := r.countCalls(ctx, t.Steps.Entries)
	slices.SortFunc(calls, func(a, b Call) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(b.position, a.position))
	})
	shown := min(len(calls), maxCalls)
	for shown < min(len(calls), maxChildren) && calls[shown].failed() > 0 {
		shown++
	}
	t.Calls, t.CallsOmitted = calls[:shown], len(calls)-shown
	slices.SortFunc(t.Calls, func(a, b Call) int {
		return cmp.Or(cmp.Compare(a.rank(), b.rank()), cmp.Compare(a.position, b.position))
	})
	if r.Batches == nil || err != nil {
		return err
	}
	for i, call := range t.Calls {
		st, err := r.Batches.Batch(call.Batch).Status(ctx)
		if err == nil {
			st.Counts = call.counts
			t.Calls[i].Status = &st
		} else if !errors.Is(err, batch.ErrNotFound) {
			return err
		}
	}
	return r.listChildren(ctx, t.Calls)
}

// listChildren lists up to maxChildren children, one state after the other.
func (r Reader) listChildren(ctx context.Context, calls []Call) error {
	room := maxChildren
	for _, state := range listOrder {
		var having []*Call
		for i, call := range calls {
			if call.Status != nil && call.rows(state) > 0 {
				having = append(having, &calls[i])
			}
		}
		for i, call := range having[:min(len(having), room)] {
			later := len(having) - 1 - i // each of those calls keeps room for one child
			page, _, err := r.Batches.Batch(call.Batch).Members(ctx, batch.MemberQuery{State: state, Limit: max(room-later, 1)})
			if err != nil && !errors.Is(err, batch.ErrNotFound) {
				return err
			}
			for _, m := range page { // a child may have changed its state between two pages
				if !slices.ContainsFunc(call.Children, func(listed batch.Member) bool { return listed.ID == m.ID }) {
					call.Children = append(call.Children, m)
					room--
				}
			}
		}
	}
	return nil
}

// ChildTime returns the time that matters in a child's state: when it ended, or its [waiting.DueTime]. It is zero while
// the child runs.
func ChildTime(m *batch.Member) time.Time {
	switch m.Status {
	case sqlq.JobCompleted:
		return m.Processed
	case sqlq.JobRunning:
		return time.Time{}
	}
	return waiting.DueTime(&sqlq.Job{Info: m.Info, Status: m.Status})
}
