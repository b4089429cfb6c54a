package job

import (
	"context"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
)

// This file starts and revives the children of a call. They are the members of a batch, and the transaction that
// finishes the batch wakes the parent. Their results stay in their own rows, so the parent stores one small entry.

// childrenRecheck is how long a parent waits at most, in case its batch is finished by a process that cannot wake it.
const childrenRecheck = time.Hour

const waitsForChildren = "waits for its child jobs"

// startChildren enqueues the children of a new call, and stops its branch unless there are none.
func (c *stepCall) startChildren(ctx context.Context, job workflow.Job, msgs []settle.Message) error {
	entry := c.entry
	entry.At = time.Now().UTC()
	entry.Count = len(msgs)
	entry.Digest = digest(len(msgs), func(i int) []byte { return msgs[i].Body })
	if len(msgs) == 0 {
		return c.stepper.store(ctx, &entry)
	}
	return c.commitBatch(ctx, entry, func(store workflow.StoreFunc) error { return job.Start(ctx, msgs, store) })
}

// awaitChildren returns the children of a stored call once they have all ended.
func (c *stepCall) awaitChildren(ctx context.Context, job workflow.Job) (children []workflow.Child, err error) {
	entry := c.entry
	if entry.Count == 0 {
		return nil, nil
	}
	finished := false
	err = c.stepper.retry(ctx, func(ctx context.Context) (err error) {
		children, finished, err = job.Children(ctx, entry.Batch)
		return err
	})
	if err != nil {
		return nil, err
	}
	if !finished {
		return nil, c.suspend(ctx, entry, waitsForChildren, time.Now().Add(childrenRecheck))
	}
	// A finished batch notices nothing more. Children that run again therefore move to a new one. Those are the failed
	// children of a resumed parent, and any that an operator has redriven.
	runsAgain := false
	for i := range children {
		child := &children[i]
		child.Revive = entry.Revive && mayRevive(child)
		runsAgain = runsAgain || child.Revive || child.Pending
	}
	entry.Revive = false
	switch {
	case runsAgain:
		return nil, c.commitBatch(ctx, entry, func(store workflow.StoreFunc) error { return job.Renew(ctx, c.entry.Batch, children, store) })
	case c.entry.Revive:
		return children, c.stepper.store(ctx, &entry)
	}
	return children, nil
}

// mayRevive reports whether a child has failed, and may start again.
func mayRevive(child *workflow.Child) bool {
	oneAttempt := child.OneAttempt || hook.HasOneAttempt(child.Message.Type, child.Message.Headers.Get)
	return child.Final != "" && child.Final != sqlq.FinalSucceeded && !oneAttempt
}

// commitBatch stores entry in the transaction that creates its batch, and stops the call's branch.
func (c *stepCall) commitBatch(ctx context.Context, entry steplog.Entry, commit func(workflow.StoreFunc) error) error {
	s := c.stepper
	if err := s.takeTurn(ctx); err != nil {
		return err
	}
	defer s.endTurn()
	entry.WaitsAfter = s.execution.run()
	log := s.outageLog()
	for try := 1; ; try++ {
		committed, err := s.tryBatch(ctx, entry, commit)
		if committed {
			log.Succeeded()
			s.execution.router.hurry()
			return c.stop(waitsForChildren, time.Now().Add(childrenRecheck))
		}
		if !s.queue.Retryable(err) || try == maxTxTries || !ctxtime.Sleep(ctx, pollPauses.Delay(try)) {
			return err
		}
		log.Failed(err)
	}
}

// tryBatch calls commit once, and finds out whether it has committed. The caller has the turn.
func (s *stepper) tryBatch(ctx context.Context, entry steplog.Entry, commit func(workflow.StoreFunc) error) (committed bool, err error) {
	var sent []revision
	err = commit(func(ctx context.Context, tx any, batch string) error {
		entry.Batch = batch
		next, err := s.newRevision(&entry)
		if err != nil {
			return err
		}
		sent = append(sent, next)
		head, err := s.queue.Swap(ctx, tx, next.Revision)
		if err == nil && head != next.Head() {
			err = errStepsReverted
		}
		return err
	})
	if err == nil {
		s.adopt(sent[len(sent)-1])
		return true, nil
	}
	if len(sent) == 0 && !s.queue.Retryable(err) {
		return false, err
	}
	// The commit may have succeeded, or still be running. A competing write waits for the database and for the
	// row's lock, and only one of the two can replace the current revision.
	if failed := s.write(ctx, nil, sent...); failed != nil {
		return false, failed
	}
	return slices.ContainsFunc(sent, func(r revision) bool { return r.Head() == s.column.Head() }), err
}
