package job

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/internal/workflow/history"
)

// This file reads and writes the stored steps. Each write replaces one known revision, so it can be repeated
// safely, and one that arrives late changes nothing.

// storeTimeout is how long a write continues after the handler's context has ended.
const storeTimeout = 30 * time.Second

var errStepsReverted = fmt.Errorf("%w: the stored steps have changed, for example because a failover lost commits", settle.ErrLeaseLost)

// load reads the steps once.
func (s *stepper) load(ctx context.Context) error {
	if s.loaded.Load() {
		return nil
	}
	if err := s.takeTurn(ctx); err != nil {
		return err
	}
	defer s.endTurn()
	if err := ctxtime.Err(ctx); err != nil || s.loaded.Load() {
		return err
	}
	stored, err := s.read(ctx)
	if err != nil {
		return err
	}
	hasSeed := stored.Log.Seed != ""
	version := s.execution.policy.declaredVersion()
	if !hasSeed { // an early signal has created the column
		stored.Log.Begin(s.queue.Seed(), version)
	}
	if stored.Log.Version > version {
		err := &newerVersionError{job: stored.Log.Version, worker: version, revision: stored.Log.Revision}
		s.Abort(err)
		return err
	}
	if err := s.Load(stored); err != nil {
		return unreadable(err)
	}
	if !hasSeed {
		err = s.write(ctx, history.Change{})
	}
	s.loaded.Store(err == nil)
	return err
}

// read returns the column, its rows, and the formats that the job may get.
func (s *stepper) read(ctx context.Context) (stored history.Stored, err error) {
	var column []byte
	err = s.retry(ctx, func(ctx context.Context) (err error) {
		column, err = s.queue.Load(ctx, s.execution.policy.declaredVersion())
		return err
	})
	if err != nil {
		return stored, fmt.Errorf("reading the stored steps: %w", err)
	}
	stored.Head = steplog.Head(column)
	switch stored.Log, err = steplog.Parse(column); {
	case errors.Is(err, steplog.ErrNewerFormat):
		s.Abort(err)
		return stored, err
	case err != nil:
		return stored, unreadable(err)
	}
	rows := stored.Log.Rows
	if rows.Count == 0 {
		if _, stored.NoRows = s.execution.workflow(); stored.NoRows != nil {
			return stored, nil
		}
		stored.Readable = s.execution.readableFormat(ctx)
	}
	err = s.retry(ctx, func(ctx context.Context) (err error) {
		if rows.Count > 0 {
			stored.Rows, err = s.queue.LoadRows(ctx, rows.ID)
		} else if stored.NoRows = s.queue.CheckRows(ctx); s.queue.Retryable(stored.NoRows) {
			err = stored.NoRows
		}
		return err
	})
	if err != nil {
		return stored, fmt.Errorf("reading the stored steps: %w", err)
	}
	return stored, nil
}

func unreadable(err error) error {
	return settle.Permanent(fmt.Errorf("%w: %w; repair the column, or set it to NULL to run every step again", ErrStepChanged, err))
}

// takeTurn waits until the caller may read and write the stored steps.
func (s *stepper) takeTurn(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for another step of the job: %w", ctxtime.Err(ctx))
	}
}

func (s *stepper) endTurn() { <-s.turn }

// retry calls statement until the database answers, or ctx or the lease ends.
func (s *stepper) retry(ctx context.Context, statement func(context.Context) error) error {
	retry := statementRetry(s.outageLog(), s.queue.Retryable)
	if limiter, ok := s.queue.(steplog.Limiter); ok {
		retry.Limit = limiter.Limit
	}
	return retry.Do(ctx, statement)
}

// writeContext returns a context with the values of ctx, which outlives the handler's.
func (s *stepper) writeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return ctxtime.Outlive(context.WithoutCancel(ctx), s.execution, storeTimeout)
}

// store stores a change in a transaction of its own, even if ctx has ended.
func (s *stepper) store(ctx context.Context, change history.Change) error {
	ctx, cancel := s.writeContext(ctx)
	defer cancel()
	if err := s.takeTurn(ctx); err != nil {
		return err
	}
	defer s.endTurn()
	next, err := s.Prepare(change, time.Now())
	if err != nil {
		return err
	}
	if len(next.Finals) == 0 {
		return s.swap(ctx, next)
	}
	job, err := s.execution.workflow()
	if err != nil {
		return err
	}
	revise := func(string) (*history.Revision, error) {
		if next.OldHead == s.Head() {
			return next, nil
		}
		return s.Prepare(change, time.Now()) // an earlier try has failed
	}
	return s.commit(ctx, revise, func(prepare workflow.PrepareFunc) error { return job.Finish(ctx, prepare) })
}

// write is like store for a caller that has the turn, and makes no call final. If one of the unconfirmed revisions
// has committed, write adopts that one instead.
func (s *stepper) write(ctx context.Context, change history.Change, unconfirmed ...*history.Revision) error {
	next, err := s.PrepareAlone(change, time.Now())
	if err != nil {
		return err
	}
	return s.swap(ctx, next, unconfirmed...)
}

func (s *stepper) swap(ctx context.Context, next *history.Revision, unconfirmed ...*history.Revision) error {
	var head string
	err := s.retry(ctx, func(ctx context.Context) (err error) {
		head, err = s.queue.Swap(ctx, nil, &next.Write)
		return err
	})
	switch {
	case err != nil && head == next.Head():
		// The job was cancelled, but has kept this write. The other running steps are stored on top of it.
		s.Adopt(next)
		s.Halt(err)
		return err
	case err != nil:
		return s.writeFailed(err)
	}
	for _, r := range append(unconfirmed, next) {
		if head == r.Head() {
			s.Adopt(r)
			return nil
		}
	}
	return s.writeFailed(errStepsReverted)
}

// commit stores a revision in the transaction that transact runs for the job's children. The revision depends on the
// id of the batch, if the transaction creates one. The caller has the turn.
func (s *stepper) commit(ctx context.Context, revise func(batch string) (*history.Revision, error), transact func(workflow.PrepareFunc) error) error {
	log := s.outageLog()
	for try := 1; ; try++ {
		var sent []*history.Revision
		err := transact(func(batch string) (workflow.Write, error) {
			next, err := revise(batch)
			if err != nil {
				return workflow.Write{}, err
			}
			return workflow.Write{Finals: next.Finals, Store: func(ctx context.Context, tx any) error {
				sent = []*history.Revision{next}
				return s.swapIn(ctx, tx, next)
			}}, nil
		})
		if err == nil {
			s.Adopt(sent[0])
		} else if len(sent) > 0 || s.queue.Retryable(err) {
			err = s.confirm(ctx, err, sent...)
		}
		if err == nil {
			log.Succeeded()
		}
		if !s.queue.Retryable(err) || try == maxTxTries || !ctxtime.Sleep(ctx, pollPauses.Delay(try)) {
			return err
		}
		log.Failed(err)
	}
}

// swapIn writes a revision in a transaction.
func (s *stepper) swapIn(ctx context.Context, tx any, next *history.Revision) error {
	head, err := s.queue.Swap(ctx, tx, &next.Write)
	if err == nil && head != next.Head() {
		return errStepsReverted
	}
	return err
}

// confirm returns nil if a transaction that has failed with err has committed one of the sent revisions after all.
// Otherwise it returns err, or why it cannot find out. The commit may still be running, so confirm sends a competing
// write. That waits for the database and for the row's lock, and only one of the two can replace the current revision.
func (s *stepper) confirm(ctx context.Context, err error, sent ...*history.Revision) error {
	ctx, cancel := s.writeContext(ctx)
	defer cancel()
	if failed := s.write(ctx, history.Change{}, sent...); failed != nil {
		return failed
	}
	if slices.ContainsFunc(sent, func(r *history.Revision) bool { return r.Head() == s.Head() }) {
		return nil
	}
	return err
}

// writeFailed ends all steps of this execution, and returns the error for the step. The caller has the turn.
func (s *stepper) writeFailed(err error) error {
	s.WriteFailed(err)
	return fmt.Errorf("storing it: %w", err)
}
