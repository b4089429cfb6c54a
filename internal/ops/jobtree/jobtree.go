// Package jobtree reads and changes the workflow of one job, for the settle command and the web UI: what the job waits
// for, its signals, its children and its parent.
package jobtree

import (
	"cmp"
	"context"
	"errors"

	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// Tree is the surroundings of a job.
type Tree struct {
	Steps  Steps            `json:"-"`
	Waits  []waiting.Reason `json:"waits,omitempty"`
	Parent *Parent          `json:"parent,omitempty"`
	// Undelivered has the job's unread and rejected signals and messages. UndeliveredOmitted counts further ones.
	Undelivered        []Undelivered `json:"undelivered_signals,omitempty"`
	UndeliveredOmitted int           `json:"undelivered_signals_omitted,omitempty"`
	// Calls has some calls of children, those with failed ones first. CallsOmitted counts the others.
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

// Reader reads the jobs of one table.
type Reader struct {
	Jobs    sqlq.Browser   // any queue of the table
	Batches *batch.Batches // nil if they are not available; a tree then has no parent, and lists no children
	Shared  waiting.Shared
}

// Read returns the tree of a job. With an error, the tree has the parts that could be read. A job without steps, a
// batch and a FIFO key costs one statement, which looks for its signals.
func (r Reader) Read(ctx context.Context, job *sqlq.Job) (t Tree, err error) {
	t.Steps = r.Steps(ctx, job) // the job's record reports unreadable steps
	t.Waits, err = r.Reasons().Read(ctx, job)
	return t, cmp.Or(err, r.readSignals(ctx, job, &t), r.readCalls(ctx, &t), r.readBatch(ctx, job, &t))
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
