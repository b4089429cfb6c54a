package job

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/workflow"
)

// Parallel calls each function in a goroutine of its own, and returns when all have returned. Each function may
// run steps, loops and waits with the context that it receives. A wait stops only its own function. The job then
// waits until the first of them can continue.
//
// Parallel returns the joined errors of the functions that have failed or panicked. Otherwise it returns the error of
// a wait, if there is one. Return either error from the handler. A function that returns [Snooze] counts as waiting.
// A failure does not cancel the other functions.
//
// Parallel is not stored, and changes neither the names of steps nor their idempotency keys. Give the steps of each
// function their own names. It has the requirements of [Step].
func Parallel(ctx context.Context, functions ...func(ctx context.Context) error) error {
	s, err := stepperOf(ctx)
	if err != nil {
		return fmt.Errorf("job: Parallel: %w", err)
	}
	c := &stepCall{stepper: s, name: "Parallel", branch: s.branchOf(ctx), isParallel: true}
	s.mu.Lock()
	err = s.enter(c, true)
	s.mu.Unlock()
	if err != nil {
		return fmt.Errorf("job: Parallel: %w", err)
	}

	failures := make([]error, len(functions))
	var running sync.WaitGroup
	for i, fn := range functions {
		running.Go(func() {
			inner := &branch{opener: c, step: c.branch.step}
			err := errFunctionExited
			defer func() { failures[i] = c.failureOf(inner, err) }()
			err = panics.Call("a function of job.Parallel", func() error { return fn(context.WithValue(ctx, branchKey{}, inner)) })
		})
	}
	running.Wait()

	s.mu.Lock()
	defer s.mu.Unlock()
	s.leave(c)
	if failed := errors.Join(failures...); failed != nil {
		return &parallelError{failed}
	}
	return c.branch.stopped
}

// failureOf ends a function of Parallel that has returned err. It returns nil if the function has succeeded or waits.
func (c *stepCall) failureOf(inner *branch, err error) error {
	s := c.stepper
	text := snoozeText(err)
	s.mu.Lock()
	defer s.mu.Unlock()
	err = c.join(inner, err)
	snooze, snoozes := errors.AsType[*settle.SnoozeError](err)
	switch {
	case !snoozes:
		return err
	case inner.stopped != nil:
	case s.execution.expiresWithin(snooze.Delay):
		return settle.Permanent(s.execution.snoozedPastExpiry())
	default:
		if test, ok := s.execution.native.(workflow.SnoozeNoter); ok {
			test.NoteSnooze()
		}
		record.ExplainSnooze(s.execution.native, text)
		_ = c.stopLocked("has a function that snoozes", time.Now().Add(snooze.Delay)) // Parallel returns the branch's error
	}
	return nil
}

// parallelError holds the failures of one call of Parallel. It fails the job even if other functions wait.
type parallelError struct{ error }

func (e *parallelError) Unwrap() error { return e.error }

// failureIn returns the failure of Parallel that err wraps, or nil.
func failureIn(err error) error {
	if failure, ok := errors.AsType[*parallelError](err); ok {
		return failure
	}
	return nil
}
