package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file prints what a job waits for, its children and its parent. Package jobtree reads them.

// treeReader returns the reader of the queue table's workflows.
func (t *sqlBackend) treeReader(ctx context.Context) (r jobtree.Reader, err error) {
	q, err := t.queue(ctx, t.table.Name) // any queue of the table
	if err != nil {
		return r, err
	}
	r.Jobs = q
	r.Shared = t.shared
	if q.Table().Batch != "" {
		r.Batches = batch.New(q, batch.Options{})
	}
	return r, nil
}

// jobTree is a tree with the children of its calls in their JSON form.
type jobTree struct {
	jobtree.Tree
	Listed []listedCall `json:"children,omitempty"`
}

type listedCall struct {
	jobtree.Call
	Jobs []listedChild `json:"jobs,omitempty"`
}

type listedChild struct {
	Job      string          `json:"job"`
	Queue    string          `json:"queue"`
	Type     string          `json:"type"`
	State    sqlq.JobState   `json:"state"`
	Final    sqlq.FinalState `json:"final_state,omitempty"`
	Attempts int             `json:"attempts"`
	Enqueued *time.Time      `json:"enqueued,omitempty"`
	Time     *time.Time      `json:"time,omitempty"` // when it has ended or is due
	Cause    string          `json:"cause,omitempty"`
}

// readTree returns the tree of a job. It warns of a part that it cannot read, because the job is still worth showing.
func (s *shell) readTree(ctx context.Context, srv server, job *sqlq.Job) (tree jobTree) {
	t, ok := srv.(*sqlBackend)
	if !ok || job.ID == "" {
		return tree
	}
	r, err := t.treeReader(ctx)
	if err == nil {
		tree.Tree, err = r.Read(ctx, job)
	}
	if err != nil {
		s.note("warning: the job's reason, signals, children or parent could not be read: %v", err)
	}
	for _, call := range tree.Calls {
		listed := listedCall{Call: call}
		for _, m := range call.Children {
			listed.Jobs = append(listed.Jobs, listedChild{m.ID, m.Group, m.Message.Type, m.Status, m.Final, m.Attempts, utc(m.Published), utc(jobtree.ChildTime(&m)), m.Cause})
		}
		tree.Listed = append(tree.Listed, listed)
	}
	return tree
}

// reasonsOf returns a function that finds what the jobs of a search wait for. The function warns once of a failure,
// because the jobs are still worth listing.
func (s *shell) reasonsOf(ctx context.Context, t *sqlBackend) func(*jobQueue, sqlq.Job) []waiting.Reason {
	open := sync.OnceValues(func() (*waiting.Reader, error) {
		r, err := t.treeReader(ctx)
		return r.Reasons(), err
	})
	var warned sync.Once
	return func(q *jobQueue, job sqlq.Job) (all []waiting.Reason) {
		if !sqlq.JobUnfinished.Includes(job.Status) {
			return nil
		}
		r, err := open()
		if err == nil {
			job.Group = q.Table().GroupValue // a search of several queues omits it
			all, err = r.Read(ctx, &job)
		}
		if err != nil {
			warned.Do(func() { s.note("warning: what job %s waits for could not be read: %v", job.ID, err) })
		}
		return all
	}
}

// fields returns the lines that the tree adds to the details of a job.
func (t *jobTree) fields() (all [][2]string) {
	for _, w := range t.Waits {
		all = append(all, [2]string{"waits for", w.String()})
	}
	for _, u := range t.Undelivered {
		text := fmt.Sprintf("%s (job %s in %s, value %s): %s", u.Text(), u.ID, u.Queue, line(u.Value, wide), u.Cause)
		all = append(all, [2]string{"undelivered", strings.TrimSuffix(text, ": ")})
	}
	if n := t.UndeliveredOmitted; n > 0 {
		all = append(all, [2]string{"undelivered", fmt.Sprintf("%d more", n)})
	}
	all = append(all, [2]string{"version", nonZero(t.Steps.Version)})
	return append(all, [2]string{"parent job", parentText(t.Parent)})
}

func parentText(p *jobtree.Parent) string {
	switch {
	case p == nil:
		return ""
	case p.Group == "":
		return p.ID + " (deleted)"
	}
	return fmt.Sprintf("%s (%s in %s)", p.ID, p.Type, p.Group)
}

// childrenText returns the calls of a tree with their children, as printable text.
func (s *shell) childrenText(t *jobTree) string {
	var out strings.Builder
	if t.CallsOmitted > 0 {
		fmt.Fprintf(&out, "\n(%s of children omitted; -json prints their batches)\n", count(t.CallsOmitted, "other call", "other calls"))
	}
	for _, call := range t.Calls {
		fmt.Fprintf(&out, "\nchildren of %s: %s (batch %s)\n", line(call.Name, wide), call.Progress(), line(call.Batch, wide))
		columns := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
		for _, m := range call.Children {
			fmt.Fprintf(columns, "  %s\t%s\t%s\t%s\t%s", line(m.ID, narrow), line(m.Group, wide), line(m.Message.Type, narrow),
				line(cmp.Or(string(m.Final), string(m.Status)), narrow), formatTime(jobtree.ChildTime(&m)))
			if m.Cause != "" {
				fmt.Fprintf(columns, "  %s", line(m.Cause, causeWidth))
			}
			fmt.Fprintln(columns)
		}
		_ = columns.Flush() // a strings.Builder cannot fail
		if call.Status != nil && len(call.Children) < call.Count {
			fmt.Fprintf(&out, "  for all children, run: settle%s batches members%s\n", s.repeatedFlags(), operands(call.Batch))
		}
	}
	if t.Unnoticed != nil {
		fmt.Fprintf(&out, "\n%s\n", t.Unnoticed.Text())
	}
	return printable(out.String())
}

// noteFinishedBatches says which batches will not notice that their members run again, and returns them.
func (s *shell) noteFinishedBatches(ctx context.Context, srv server, ids []string) (finished []jobtree.Finished) {
	t, ok := srv.(*sqlBackend)
	if !ok || len(ids) == 0 {
		return nil
	}
	r, err := t.treeReader(ctx)
	if err == nil {
		finished, err = r.Finished(ctx, ids)
	}
	for _, f := range finished {
		s.note("warning: %s", f.Text())
	}
	if err != nil {
		s.note("warning: a finished batch will not notice that a member runs again, and the batches could not be read: %v", err)
	}
	return finished
}
