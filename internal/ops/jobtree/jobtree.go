// Package jobtree reads and changes the workflow of one job, for the settle command and the web UI: what the job waits
// for, its signals, its children and its parent.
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
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

const (
	maxCalls    = 5  // the calls of children that a tree describes
	maxChildren = 20 // of all those calls together
)

// Tree is the surroundings of a job.
type Tree struct {
	Steps  Steps            `json:"-"`
	Waits  []waiting.Reason `json:"waits,omitempty"`
	Parent *Parent          `json:"parent,omitempty"`
	// Undelivered has the signals that were sent for an open wait of the job, but have not reached it.
	Undelivered []Undelivered `json:"undelivered_signals,omitempty"`
	// Calls has the latest calls of children, and CallsOmitted counts the earlier ones.
	Calls        []Call `json:"children,omitempty"`
	CallsOmitted int    `json:"children_omitted,omitempty"`
	// Unnoticed is set for a dead or cancelled member of a batch that has finished.
	Unnoticed *Finished `json:"finished_batch,omitempty"`
}

// Parent is the job that has started a child.
type Parent struct {
	ID string `json:"job"`
	// Group holds the job's row, and is its dead-letter group if the job is dead. It is empty if the job is gone.
	Group string `json:"group,omitempty"`
	Type  string `json:"type,omitempty"`
}

// Call is one Call or Map of a job.
type Call struct {
	Name  string `json:"name"`
	Batch string `json:"batch"`
	Count int    `json:"count"`
	// Status is nil if the batch cannot be read.
	Status *batch.Status `json:"status,omitempty"`
	// Children has some of the Count children: first the failed ones, then the pending ones, and then the rest.
	Children []batch.Member `json:"-"`
}

// Progress describes the counts of the call.
func (c Call) Progress() string {
	if c.Status == nil {
		return fmt.Sprintf("%d started", c.Count)
	}
	text := fmt.Sprintf("%d of %d ended", c.Status.Total-c.Status.Pending, c.Status.Total)
	if n := c.Status.Failures(); n > 0 {
		text += fmt.Sprintf(", %d failed", n)
	}
	return text
}

// Reader reads the jobs of one table.
type Reader struct {
	Jobs    sqlq.Browser   // any queue of the table
	Batches *batch.Batches // nil if they are not available; a tree then has no parent, and lists no children
	Shared  waiting.Shared
}

// Read returns the tree of a job. With an error, the tree has the parts that could be read. A job without steps, a
// batch and a FIFO key costs no statement.
func (r Reader) Read(ctx context.Context, job *sqlq.Job) (t Tree, err error) {
	t.Steps = r.Steps(ctx, job) // the job's record reports unreadable steps
	log := steplog.Log{Entries: t.Steps.Entries}
	t.Waits, err = r.Reasons().Read(ctx, job)
	return t, cmp.Or(err, r.readSignals(ctx, job.ID, log, &t), r.readCalls(ctx, log, &t), r.readBatch(ctx, job, &t))
}

// Reasons returns a reader for what the table's jobs wait for.
func (r Reader) Reasons() *waiting.Reader {
	reasons := &waiting.Reader{Jobs: r.Jobs, Shared: r.Shared}
	if r.Batches != nil {
		reasons.Pending = r.pending
	}
	return reasons
}

func (r Reader) pending(ctx context.Context, id string) (jobs []sqlq.Job, err error) {
	members, _, err := r.Batches.Batch(id).Members(ctx, batch.MemberQuery{State: batch.MemberPending, Limit: maxChildren})
	if errors.Is(err, batch.ErrNotFound) {
		return nil, nil
	}
	for _, m := range members {
		jobs = append(jobs, sqlq.Job{Info: m.Info, Status: m.Status})
	}
	return jobs, err
}

// StepStatus describes an entry of a job's steps. Unlike Entry.Status, it does not say that an ended job waits.
func StepStatus(job *sqlq.Job, e steplog.Entry) string {
	hasEnded := job.Status == sqlq.JobDead || job.Status == sqlq.JobCompleted
	if hasEnded && e.IsOpenAwait() {
		return "no signal before the job ended"
	}
	return e.Status()
}

func (r Reader) readCalls(ctx context.Context, log steplog.Log, t *Tree) error {
	for _, e := range log.Entries {
		if e.Kind == steplog.Children && e.Batch != "" {
			t.Calls = append(t.Calls, Call{Name: e.Name, Batch: e.Batch, Count: e.Count})
		}
	}
	t.CallsOmitted = max(len(t.Calls)-maxCalls, 0)
	t.Calls = t.Calls[t.CallsOmitted:]
	if r.Batches == nil {
		return nil
	}
	// The latest call is the most likely to matter, so it gets whatever room the earlier ones do not need for one child.
	room := maxChildren
	for i := range slices.Backward(t.Calls) {
		call := &t.Calls[i]
		if err := r.readCall(ctx, call, room-i); err != nil && !errors.Is(err, batch.ErrNotFound) {
			return err
		}
		room -= len(call.Children)
	}
	return nil
}

func (r Reader) readCall(ctx context.Context, call *Call, limit int) error {
	b := r.Batches.Batch(call.Batch)
	st, err := b.Status(ctx)
	if err != nil {
		return err
	}
	call.Status = &st
	states := []batch.MemberState{batch.MemberFailed, batch.MemberPending, batch.MemberSucceeded}
	if call.Count == 1 {
		states = []batch.MemberState{""}
	}
	for _, state := range states {
		if len(call.Children) >= min(limit, call.Count) {
			break
		}
		page, _, err := b.Members(ctx, batch.MemberQuery{State: state, Limit: limit - len(call.Children)})
		if err != nil {
			return err
		}
		for _, m := range page { // a child may have changed its state between two pages
			if !slices.ContainsFunc(call.Children, func(listed batch.Member) bool { return listed.ID == m.ID }) {
				call.Children = append(call.Children, m)
			}
		}
	}
	return nil
}

// readBatch reads what the job's own batch says about it.
func (r Reader) readBatch(ctx context.Context, job *sqlq.Job, t *Tree) (err error) {
	if job.Batch == "" || r.Batches == nil {
		return nil
	}
	if CanResume(job) || job.Status == sqlq.JobDead {
		finished, err := r.Finished(ctx, []string{job.Batch})
		if err != nil {
			return err
		}
		if len(finished) > 0 {
			t.Unnoticed = &finished[0]
		}
	}
	if _, isChild := job.Message.Headers[workflow.ChildHeader]; isChild {
		t.Parent, err = r.ParentOf(ctx, job.Batch)
	}
	return err
}

// ParentOf returns the job whose children a batch holds, or nil for another kind of batch.
func (r Reader) ParentOf(ctx context.Context, batchID string) (*Parent, error) {
	id, err := r.Batches.Batch(batchID).ParentJob(ctx)
	if id == "" || err != nil {
		return nil, err
	}
	parent := &Parent{ID: id}
	table, ok := r.Jobs.(workflow.Table)
	if !ok {
		return parent, nil
	}
	info, err := table.Get(ctx, id)
	if errors.Is(err, sqlq.ErrNotFound) {
		return parent, nil
	}
	parent.Group = info.Group
	parent.Type = info.Message.Type
	return parent, err
}

// ChildTime returns the time that matters in a child's state: when it ended, or when it is due. It is zero while the
// child runs.
func ChildTime(m *batch.Member) time.Time {
	switch m.Status {
	case sqlq.JobCompleted:
		return m.Processed
	case sqlq.JobRunning:
		return time.Time{}
	}
	return m.Due
}
