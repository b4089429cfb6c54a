package job

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file reads and writes the stepper's column. Each write replaces one known revision, so it can
// be repeated safely, and one that arrives late changes nothing.

// storeTimeout is how long a write continues after the handler's context has ended.
const storeTimeout = 30 * time.Second

var errStepsReverted = fmt.Errorf("%w: the stored steps have changed, for example because a failover lost commits", settle.ErrLeaseLost)

// load reads the column once.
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
	var stored []byte
	err := s.retry(ctx, func(ctx context.Context) (err error) {
		stored, err = s.queue.Load(ctx)
		return err
	})
	if err != nil {
		return fmt.Errorf("reading the stored steps: %w", err)
	}
	log, err := steplog.Parse(stored)
	hasSeed := log.Seed != ""
	if !hasSeed { // an early signal has created the column
		log.Seed = s.queue.Seed()
	}
	var column *steplog.Column
	if err == nil {
		column, err = steplog.Open(stored, log)
	}
	if err != nil {
		return settle.Permanent(fmt.Errorf("%w: %w; repair the column, or set it to NULL to run every step again", ErrStepChanged, err))
	}
	s.mu.Lock()
	s.names = newStepNames(log)
	s.column = column
	s.mu.Unlock()
	if !hasSeed {
		err = s.write(ctx, nil)
	}
	s.loaded.Store(err == nil)
	return err
}

// takeTurn waits until the caller may use the column.
func (s *stepper) takeTurn(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("waiting for another step of the job; the function of StepTx must not call steps: %w", ctxtime.Err(ctx))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unwritable {
		s.endTurn()
		return s.halted
	}
	return nil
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

// storeOwner stores which scope owns the call's name, before the function can use the name's key.
// After a crash, a concurrent loop could otherwise take both.
func (c *stepCall) storeOwner(ctx context.Context) error {
	s := c.stepper
	s.mu.Lock()
	stored := s.names.storedBegun[c.name] != "" || s.names.retired[c.name] != "" || s.column.Index(c.name) >= 0
	s.mu.Unlock()
	if stored || !c.isContested() {
		return nil
	}
	return s.store(ctx, nil)
}

// store stores the log and entry, which may be nil, in a transaction of its own, even if ctx has ended.
func (s *stepper) store(ctx context.Context, entry *steplog.Entry) error {
	ctx, cancel := s.writeContext(ctx)
	defer cancel()
	if err := s.takeTurn(ctx); err != nil {
		return err
	}
	defer s.endTurn()
	return s.write(ctx, entry)
}

// revision is a version of the column that may not be stored yet.
type revision struct {
	*steplog.Revision
	change steplog.Change
	closed []string // see stepNames.change
}

// newRevision returns the revision with entry, which may be nil. The caller has the turn.
func (s *stepper) newRevision(entry *steplog.Entry) (r revision, err error) {
	s.mu.Lock()
	r.change, r.closed = s.names.change(s.column, entry)
	s.mu.Unlock()
	if r.Revision, err = s.column.Prepare(r.change); err != nil {
		return r, settle.Permanent(fmt.Errorf("the job's steps together: %w", err))
	}
	return r, nil
}

// write is like store for a caller that has the turn. If one of the unconfirmed revisions has
// committed, write adopts that one instead.
func (s *stepper) write(ctx context.Context, entry *steplog.Entry, unconfirmed ...revision) error {
	next, err := s.newRevision(entry)
	if err != nil {
		return err
	}
	var head string
	err = s.retry(ctx, func(ctx context.Context) (err error) {
		head, err = s.queue.Swap(ctx, nil, next.Revision)
		return err
	})
	switch {
	case err != nil && head == next.Head():
		// The job was cancelled, but has kept this write. The other running steps are stored on top of it.
		s.adopt(next)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.halted = err
		return err
	case err != nil:
		return s.writeFailed(err)
	}
	for _, r := range append(unconfirmed, next) {
		if head == r.Head() {
			s.adopt(r)
			return nil
		}
	}
	return s.writeFailed(errStepsReverted)
}

// adopt records that r has committed. The caller has the turn.
func (s *stepper) adopt(r revision) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.column.Adopt(r.Revision)
	s.names.adopt(r.change, r.closed)
}

// writeFailed ends all steps of this execution, because only the next one can read whether the write
// committed. It returns the error for the step. The caller has the turn.
func (s *stepper) writeFailed(err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unwritable = true
	s.halted = fmt.Errorf("an earlier step could not be stored: %w", err)
	return fmt.Errorf("storing it: %w", err)
}
