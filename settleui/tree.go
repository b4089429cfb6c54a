package settleui

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

// This file has the parts of a job's page that show its workflow. Package jobtree reads them.

// tree is what a job waits for, its children and its parent, with texts that are ready to show.
type tree struct {
	Waits              []wait
	Undelivered        []undelivered
	UndeliveredOmitted int
	Calls              []call
	CallsOmitted       int
	Parent             pageLink // zero if there is none, or if its queue has no pages
	Unnoticed          string   // the warning that the job's batch has finished
	Err                string
	steps              jobtree.Steps

	Form   string // the address that takes the forms
	Ticket ticket
	Resume bool
	// Resumption says what a resume or a redrive does to the job's steps and children.
	Resumption []string
	Offered    []signalForm // one for each signal and mailbox that the job waits for
	Other      *signalForm  // for any name; nil if no signal can be sent
}

// HasSignals reports whether the page has a section for signals.
func (t tree) HasSignals() bool { return len(t.Undelivered)+len(t.Offered) > 0 }

type wait struct {
	Who     string // the job that waits; empty for that of the page
	Address string // of that job
	What    string
	Until   time.Time
}

type undelivered struct {
	Text, Cause, Value, Address string
	IsRejected                  bool
}

// call is one Call or Map of a job.
type call struct {
	Name, Progress string
	Address        string // of the batch, or empty
	Rows           []childRow
	Omitted        int
}

type childRow struct {
	memberRow
	Time time.Time
}

// treeReader returns the reader for the table of q.
func (h *handler) treeReader(q queue) jobtree.Reader {
	r := jobtree.Reader{Jobs: q.jobs}
	if i := slices.IndexFunc(h.options.Batches, func(bs *batch.Batches) bool { return hasQueue(bs, q) }); i >= 0 {
		r.Batches = h.options.Batches[i]
	}
	return r
}

// newTree returns the tree of a job of q, without the jobs of queues that have no pages.
func (h *handler) newTree(ctx context.Context, q queue, j *sqlq.Job, mayChange bool) tree {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	r := h.treeReader(q)
	if sqlq.JobWaiting.Includes(j.Status) {
		r.Shared = h.readShared(ctx)
	}
	read, err := r.Read(ctx, h.sees.record(*j))
	t := tree{steps: read.Steps, CallsOmitted: read.CallsOmitted, Form: address{Source: q.Key, Job: j.ID}.String(), Ticket: newTicket()}
	if err != nil {
		t.Err = h.sees.cause(cut(err.Error(), causeSize))
	}
	if read.Unnoticed != nil {
		t.Unnoticed = read.Unnoticed.Text()
	}
	if mayChange && jobtree.CanResume(j) {
		hasSteps := len(j.Steps) > 0
		t.Resume = hasSteps || j.Status != sqlq.JobDead // a plain dead letter is redriven
		if hasSteps {
			t.Resumption = append([]string{"The job keeps its finished steps, and its sleeps and deadlines."}, r.ResumeEffects(ctx, j)...)
		}
	}
	if !h.sees.Steps { // a signal becomes a step
		read.Undelivered, read.UndeliveredOmitted = nil, 0
	}
	t.UndeliveredOmitted = read.UndeliveredOmitted
	mayBeWorkflow := len(j.Steps)+len(read.Undelivered) > 0
	if mayChange && h.sees.signals() && mayBeWorkflow && jobtree.CanReceive(j) {
		t.Other = &signalForm{Form: t.Form, Ticket: newTicket()}
		for _, topic := range read.Steps.Awaited() {
			t.Offered = append(t.Offered, signalForm{Signal: jobtree.Signal{Topic: topic}, Form: t.Form, Ticket: newTicket()})
		}
	}
	t.Waits = h.newWaits(ctx, q, wait{}, read.Waits)
	if len(read.Undelivered)+len(read.Calls) == 0 && read.Parent == nil {
		return t
	}
	queues, _, _ := h.queues(ctx) // a table that cannot be read has no pages
	for _, u := range read.Undelivered {
		shown := undelivered{Text: title(cut(u.Text(), 3*excerptSize)), Cause: h.sees.cause(cut(u.Cause, causeSize)), IsRejected: u.State == sqlq.JobDead}
		shown.Address = memberAddress(queueOfGroup(queues, q.jobs.Table(), u.Queue), u.ID)
		if h.sees.signals() {
			shown.Value = cut(u.Value, excerptSize)
		}
		t.Undelivered = append(t.Undelivered, shown)
	}
	t.Parent = parentLink(queues, q.jobs.Table(), read.Parent)
	limits := h.attemptLimits(ctx)
	for _, c := range read.Calls {
		shown := call{Name: cut(c.Name, excerptSize), Progress: c.Progress()}
		if c.Status != nil {
			shown.Address = address{View: "batches", Queue: batchTable(r.Batches), ID: c.Batch}.String()
		}
		for _, m := range c.Children {
			if in := queueOfGroup(queues, q.jobs.Table(), m.Group); in.Key != "" {
				row := h.sees.newMemberRow(&m, memberAddress(in, m.ID))
				row.Limit = limits.of(in, m.Message.Type)
				shown.Rows = append(shown.Rows, childRow{row, jobtree.ChildTime(&m)})
			}
		}
		shown.Omitted = c.Count - len(shown.Rows)
		t.Calls = append(t.Calls, shown)
	}
	return t
}

// readShared leaves time for the job's own table if the control table is unavailable.
func (h *handler) readShared(ctx context.Context) waiting.Shared {
	ctx, cancel := context.WithTimeout(ctx, depthTimeout)
	defer cancel()
	return waiting.ReadShared(ctx, h.control())
}

// newWaits returns a line for each reason of a job, followed by those of its blocker if that has a page. who has the
// fields that name the job.
func (h *handler) newWaits(ctx context.Context, q queue, who wait, reasons []waiting.Reason) (all []wait) {
	for _, r := range reasons {
		all = append(all, wait{who.Who, who.Address, cut(h.sees.reason(r), causeSize), r.Until})
		b := r.Blocker
		if b == nil {
			continue
		}
		in := q
		if b.Queue != q.jobs.Table().GroupValue {
			queues, _, _ := h.queues(ctx) // a table that cannot be read has no pages
			in = queueOfGroup(queues, q.jobs.Table(), b.Queue)
		}
		if in.Key != "" {
			blocker := wait{Who: cut("Job #"+b.ID, excerptSize), Address: memberAddress(in, b.ID)}
			all = append(all, h.newWaits(ctx, q, blocker, b.Reasons)...)
		}
	}
	return all
}

// parentLink returns the link to a parent job, or zero if its queue has no pages.
func parentLink(queues []queue, table sqlq.Table, p *jobtree.Parent) pageLink {
	if p == nil || p.Group == "" {
		return pageLink{}
	}
	in := queueOfGroup(queues, table, p.Group)
	if in.Key == "" {
		return pageLink{}
	}
	return pageLink{cut(p.Type+" #"+p.ID, excerptSize), memberAddress(in, p.ID)}
}

// unnoticed returns a warning for each of the batches of redriven members that has finished.
func (h *handler) unnoticed(ctx context.Context, q queue, batches []string) (warnings []string) {
	if len(batches) == 0 {
		return nil
	}
	const general = "A batch that has finished will not notice that a member runs again. For a child job, resume its parent instead."
	ctx, cancel := detach(ctx)
	defer cancel()
	r := h.treeReader(q)
	finished, err := r.Finished(ctx, batches)
	if err != nil {
		h.logger().WarnContext(ctx, "web UI cannot read the batches of redriven jobs", "error", err)
	}
	for _, f := range finished[:min(len(finished), sampleSize)] {
		warnings = append(warnings, f.Text())
	}
	if r.Batches == nil || err != nil || len(finished) > sampleSize {
		warnings = append(warnings, general)
	}
	return warnings
}
