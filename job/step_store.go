package job

import (
	"context"
	"crypto/rand"
	"errors"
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
	if s.current().Seed != "" {
		return nil
	}
	if err := s.takeTurn(ctx); err != nil {
		return err
	}
	defer s.endTurn()
	if err := ctxtime.Err(ctx); err != nil || s.current().Seed != "" {
		return err
	}
	var column []byte
	err := s.retry(ctx, func(ctx context.Context) (err error) {
		column, err = s.column.Load(ctx)
		return err
	})
	if err != nil {
		return fmt.Errorf("reading the stored steps: %w", err)
	}
	log, err := steplog.Parse(column)
	if err != nil {
		return settle.Permanent(fmt.Errorf("%w: %w; repair the column, or set it to NULL to run every step again", ErrStepChanged, err))
	}
	s.head = steplog.Head(column)
	s.mu.Lock()
	s.names = newStepNames(log)
	s.log = log
	s.mu.Unlock()
	if log.Seed == "" {
		return s.write(ctx, nil)
	}
	return nil
}

func (s *stepper) current() steplog.Log {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log
}

// takeTurn waits until the caller may use the column.
func (s *stepper) takeTurn(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("waiting for another step of the job: %w", ctxtime.Err(ctx))
	}
	err := s.broken
	if err != nil {
		s.endTurn()
	}
	return err
}

func (s *stepper) endTurn() { <-s.turn }

// retry calls statement until the database answers, or ctx or the lease ends.
func (s *stepper) retry(ctx context.Context, statement func(context.Context) error) error {
	retry := statementRetry(s.outageLog(), s.column.Retryable)
	if limiter, ok := s.column.(steplog.Limiter); ok {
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
	stored := s.log.Begun[c.name] != "" || s.names.retired[c.name] != "" || s.log.Index(c.name) >= 0
	s.mu.Unlock()
	if stored || c.entry.Scope == handlerScope && c.entry.Name == c.name {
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

// revision is a version of the log that may not be stored yet.
type revision struct {
	log    steplog.Log
	column []byte
	closed []string // see stepNames.update
}

func (s *stepper) newRevision(entry *steplog.Entry) (revision, error) {
	s.mu.Lock()
	log, closed := s.names.update(s.log, entry)
	s.mu.Unlock()
	log.Revision = steplog.NewRevision()
	if log.Seed == "" {
		log.Seed = rand.Text()
	}
	column, err := log.Encode()
	return revision{log: log, column: column, closed: closed}, err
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
		head, err = s.column.Swap(ctx, nil, s.head, next.column)
		return err
	})
	if err != nil {
		return s.writeFailed(err)
	}
	for _, r := range append(unconfirmed, next) {
		if head == steplog.Head(r.column) {
			s.adopt(r)
			return nil
		}
	}
	return s.writeFailed(errStepsReverted)
}

// adopt records that r has committed. The caller has the turn.
func (s *stepper) adopt(r revision) {
	s.head = steplog.Head(r.column)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.log = r.log
	s.names.close(r.closed)
}

// writeFailed ends all steps of this execution, because only the next one can read whether the write
// committed. It returns the error for the step. The caller has the turn.
func (s *stepper) writeFailed(err error) error {
	if errors.Is(err, ErrTooLarge) { // nothing was sent
		return settle.Permanent(fmt.Errorf("the job's steps together: %w", err))
	}
	s.broken = fmt.Errorf("an earlier step could not be stored: %w", err)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stopped = s.broken
	return fmt.Errorf("storing it: %w", err)
}
