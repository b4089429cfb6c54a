package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/internal/workflow/history"
	"github.com/settlemq/settle/sqlq"
)

// This file starts, reads and revives the children of a call. They are the members of a batch, and the transaction
// that finishes the batch wakes the parent.

// childrenRecheck is when a parent first runs without being woken, in case its batch is finished by a process that
// cannot wake it. Each further such run doubles the age of the call, so a long wait costs few runs.
const childrenRecheck = time.Hour

// ancestorRecheck is how long a job below a cancelled one waits before it tries its call again.
const ancestorRecheck = 5 * time.Second

// startChildren enqueues the children of a new call, and stops its branch unless there are none.
func (c *stepCall) startChildren(ctx context.Context, job workflow.Job, msgs []settle.Message) error {
	entry := c.Entry
	entry.At = time.Now().UTC()
	entry.Count = len(msgs)
	entry.Digest = digest(len(msgs), func(i int) []byte { return msgs[i].Body })
	if len(msgs) == 0 {
		return c.store(ctx, history.Storing(entry))
	}
	return c.commitBatch(ctx, entry, func(prepare workflow.PrepareFunc) error { return job.Start(ctx, msgs, prepare) })
}

// commitBatch stores entry in the transaction that creates its batch, and stops the call's branch.
func (c *stepCall) commitBatch(ctx context.Context, entry steplog.Entry, transact func(workflow.PrepareFunc) error) error {
	s := c.stepper
	if err := s.takeTurn(ctx); err != nil {
		return err
	}
	defer s.endTurn()
	err := s.commit(ctx, func(batch string) (*history.Revision, error) {
		entry.Batch = batch
		return s.Prepare(c.withCarried(history.Storing(s.Waiting(entry))), time.Now())
	}, transact)
	// The job waits until the cancellation reaches it, or the ancestor is resumed. An error could make it compensate.
	if errors.Is(err, workflow.ErrBelowCancelled) {
		return c.waitUntil("has a cancelled ancestor", time.Now().Add(ancestorRecheck))
	}
	if err := c.stored(err); err != nil {
		return err
	}
	return c.waitForChildren(entry)
}

func (c *stepCall) waitForChildren(entry steplog.Entry) error {
	return c.waitUntil("waits for its child jobs", time.Now().Add(max(childrenRecheck, time.Since(entry.At))), entry.Name)
}

// outcomeOf returns how the children of the stored call have ended, or the error of a wait.
func (c *stepCall) outcomeOf(ctx context.Context, job workflow.Job, needsArgs bool) ([]steplog.Child, error) {
	stored := c.Entry.Outcome
	switch {
	case c.Entry.Count == 0:
		return nil, nil
	case stored == nil:
		return c.awaitChildren(ctx, job, c.Entry)
	case stored.HasArgs, stored.HasResults && !needsArgs:
		return stored.Children, nil
	}
	// The call is final, but its large values are in the children's rows.
	rows, _, err := c.stepper.childrenOf(ctx, job, c.Entry.Batch)
	if err != nil {
		return nil, err
	}
	ended := history.OutcomeOf(c.Entry, rows).Children
	for i, child := range stored.Children {
		if ended[i].ID != child.ID && (needsArgs || child.State == string(sqlq.FinalSucceeded)) {
			return nil, settle.Permanent(fmt.Errorf("%w: child job %s was deleted with its result; enqueue this job again", ErrStepChanged, child.ID))
		}
		ended[i].ID, ended[i].State = child.ID, child.State
	}
	return ended, nil
}

// awaitChildren is outcomeOf for a call that is not final.
func (c *stepCall) awaitChildren(ctx context.Context, job workflow.Job, entry steplog.Entry) ([]steplog.Child, error) {
	children, finished, err := c.stepper.childrenOf(ctx, job, entry.Batch)
	if err != nil {
		return nil, err
	}
	if !finished {
		return nil, c.waitForChildren(entry)
	}
	// A finished batch notices nothing more. Children that run again therefore move to a new one. Those are the failed
	// children of a resumed parent, and any that an operator has redriven.
	children = slices.Clone(children)
	runsAgain := false
	for i := range children {
		child := &children[i]
		child.Revive = entry.Revive && child.MayRevive
		runsAgain = runsAgain || child.Revive || child.Pending
	}
	if !runsAgain {
		return c.ChildrenEnded(entry, children).Children, nil
	}
	entry.Revive = false
	return nil, c.commitBatch(ctx, entry, func(prepare workflow.PrepareFunc) error { return job.Renew(ctx, entry.Batch, children, prepare) })
}

// passSkippedCalls lets the calls inside a stored step become final. Its function, which has gone past them, does not
// run again.
func (c *stepCall) passSkippedCalls(ctx context.Context) error {
	for _, entry := range c.OpenCalls() {
		job, err := c.stepper.execution.workflow()
		if err != nil {
			return err
		}
		children, finished, err := c.stepper.childrenOf(ctx, job, entry.Batch)
		if err != nil {
			return err
		}
		if finished && !slices.ContainsFunc(children, func(child workflow.Child) bool { return child.Pending }) {
			c.ChildrenEnded(entry, children)
		}
	}
	return nil
}

// childrenOf returns the children of a batch, if that has finished. The first call of a run reads the batches of all
// its calls, so that the number of statements does not grow with them.
func (s *stepper) childrenOf(ctx context.Context, job workflow.Job, batch string) (children []workflow.Child, finished bool, err error) {
	s.childrenMu.Lock()
	defer s.childrenMu.Unlock()
	if _, isRead := s.batches[batch]; !isRead {
		batches := []string{batch}
		if s.batches == nil {
			batches = slices.Compact(slices.Sorted(slices.Values(append(s.NeededBatches(), batch))))
		}
		var found map[string][]workflow.Child
		err := s.retry(ctx, func(ctx context.Context) (err error) {
			found, err = job.Children(ctx, batches)
			return err
		})
		if err != nil {
			return nil, false, err
		}
		if s.batches == nil {
			s.batches = make(map[string]readBatch, len(batches))
		}
		for _, id := range batches {
			children, finished := found[id]
			s.batches[id] = readBatch{children, finished}
		}
	}
	return s.batches[batch].children, s.batches[batch].finished, nil
}

// readBatch is a batch of children as the run has read it.
type readBatch struct {
	children []workflow.Child
	finished bool
}
