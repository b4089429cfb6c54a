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
	"github.com/settlemq/settle/internal/workflow/history"
)

// Parallel calls each function in a goroutine of its own, and returns when all have returned. Each function may
// run steps, loops and waits with the context that it receives. A wait stops only its own function. The job then
// waits until the first of them can continue.
//
// Parallel returns the joined errors of the functions that have failed or panicked. Otherwise it returns the error of
// a wait, if there is one. Return either error from the handler. A function that returns [Snooze] counts as waiting.
// A failure does not cancel the other functions. A failed step stops its own function, and ctx once Parallel returns.
//
// Parallel is not stored, and changes neither the names of steps nor their idempotency keys. Give the steps of each
// function their own names. It has the requirements of [Step].
func Parallel(ctx context.Context, functions ...func(ctx context.Context) error) error {
	c := newCall("job.Parallel", history.Parallel, nil)
	if err := c.enter(ctx); err != nil {
		return fmt.Errorf("job: Parallel: %w", err)
	}
	if err := c.prepare(ctx); err != nil {
		err = fmt.Errorf("job: Parallel: %w", err)
		c.End(history.Broken, err)
		return err
	}
	failures := make([]error, len(functions))
	var running sync.WaitGroup
	for i, fn := range functions {
		inner := c.Fork()
		running.Go(func() {
			err := errFunctionExited
			defer func() { failures[i] = c.failureOf(c.Join(inner, err)) }()
			err = panics.Call("a function of job.Parallel", func() error { return fn(context.WithValue(ctx, branchKey{}, inner)) })
		})
	}
	running.Wait()
	return c.EndParallel(failures)
}

// failureOf returns the error of a function of Parallel, unless that is a snooze. Parallel then waits for the function.
func (c *stepCall) failureOf(err error) error {
	snooze, snoozes := errors.AsType[*settle.SnoozeError](err)
	x := c.stepper.execution
	switch {
	case !snoozes:
		return err
	case x.expiresWithin(snooze.Delay):
		return settle.Permanent(x.snoozedPastExpiry())
	}
	if test, ok := x.native.(workflow.SnoozeNoter); ok {
		test.NoteSnooze()
	}
	record.ExplainSnooze(x.native, snoozeText(err))
	c.Snooze(time.Now(), snooze.Delay)
	return nil
}
