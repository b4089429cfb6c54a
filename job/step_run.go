package job

import (
	"context"
	"errors"
	"reflect"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/workflow/history"
)

// This file runs the functions of steps and loops.

// stepFunc is the function of any kind of step or loop.
type stepFunc[V any] func(ctx context.Context, tx any, cursor V) (next V, more bool, err error)

// stepWork calls a step's function and returns the entry to store. tx is nil outside a transaction.
type stepWork func(ctx context.Context, tx any) (steplog.Entry, error)

// stepRunner calls work, stores its entry, and returns that entry.
type stepRunner func(ctx context.Context, c *stepCall, work stepWork) (steplog.Entry, error)

func runThenStore(ctx context.Context, c *stepCall, work stepWork) (steplog.Entry, error) {
	entry, err := work(ctx, nil)
	if err == nil {
		err = c.store(ctx, c.Finishing(entry))
	}
	return entry, err
}

func newCall(name, kind string, settings []Setting) *stepCall {
	c := &stepCall{Call: history.Call{Name: name, Kind: kind}}
	for _, set := range settings {
		set(&c.limits)
	}
	return c
}

// iterate runs a loop from its stored cursor to its end. A step is a loop of one iteration.
func iterate[V any](ctx context.Context, c *stepCall, value V, run stepRunner, fn stepFunc[V]) (V, error) {
	err := c.do(ctx, func() (err error) {
		x := c.stepper.execution
		if c.RetriesWithNewKey() {
			x.warnOnce("failed step gets a new idempotency key in the next loop iteration", "step", c.Name,
				"hint", "to retry a step with the same key, return its error, or call it in a plain for loop within one iteration")
		}
		if c.Entry.At.IsZero() || c.Entry.More {
			if err := errors.Join(c.checkLimits(), checkType(reflect.TypeFor[V](), c.Kind == steplog.Loop)); err != nil {
				return err
			}
		}
		if c.Entry.Result != nil {
			if err := x.setResult(c.Entry.Result); err != nil {
				return settle.Permanent(err)
			}
		}
		if c.Entry.Failure == nil {
			if err := c.passSkippedCalls(ctx); err != nil {
				return err
			}
		}
		for {
			if c.Entry.Failure != nil {
				return c.storedFailure(ctx)
			}
			if !c.Entry.At.IsZero() {
				if value, err = valueOf[V](c.Entry); errors.Is(err, ErrStepChanged) {
					return err
				}
				if err != nil || !c.Entry.More {
					c.ending = history.Finished
					return err
				}
			}
			if err := iterateOnce(ctx, c, value, run, fn); err != nil {
				return err
			}
		}
	})
	return value, err
}

// iterateOnce runs and stores one iteration.
func iterateOnce[V any](ctx context.Context, c *stepCall, cursor V, run stepRunner, fn stepFunc[V]) error {
	encoded := c.Entry.Value
	if c.Kind == steplog.Loop && encoded == nil {
		if start, err := jsonvalue.Marshal(cursor); err == nil { // it is never stored, so it may be a value like +Inf
			encoded = start
		}
	}
	mark, err := c.start(ctx)
	if err != nil {
		return err
	}
	repeated := false
	stored, err := c.runTraced(ctx, run, func(ctx context.Context, tx any) (entry steplog.Entry, err error) {
		entry = c.Entry
		if repeated && encoded != nil { // the call that was rolled back may have modified the cursor
			if cursor, err = decode[V](encoded); err != nil {
				return entry, err
			}
		}
		repeated = true
		var next V
		entry.Result, err = c.run(ctx, tx != nil, func(ctx context.Context) (err error) {
			next, entry.More, err = fn(ctx, tx, cursor)
			return err
		})
		entry.At = time.Now().UTC()
		switch {
		case err != nil && c.isFinal(ctx, mark, err):
			c.ending = history.Broken
			entry.Failure = steplog.FailureOf(err)
			return entry, nil
		case err != nil:
			return entry, err
		case entry.Kind == steplog.Loop:
			entry.Iterations++
		}
		err = setValue(&entry, next, tx != nil)
		return entry, err
	})
	if err != nil {
		return c.failed(ctx, mark, err)
	}
	c.Advance(stored)
	return nil
}

// start stores what must precede the call's function, or returns why that must not start. It returns the step's
// mark, which counts this start if the step has an attempt limit.
func (c *stepCall) start(ctx context.Context) (mark steplog.Entry, err error) {
	if err := ctxtime.Err(ctx); err != nil {
		c.ending = history.Failed
		return mark, err
	}
	if err := c.awaitTx(ctx); err != nil {
		return mark, err
	}
	if err := c.Proceed(c.yields(), time.Now()); err != nil {
		return mark, err
	}
	switch {
	case c.limits.maxAttempts > 0:
		return c.countStart(ctx)
	case c.MustStoreOwner():
		return mark, c.store(ctx, history.Change{})
	}
	return mark, nil
}

// yields reports whether the call's function should start in another run. A drain may abort any step. The job's
// timeout would abort a long loop, and could waste the last start of a step.
func (c *stepCall) yields() bool {
	s := c.stepper
	if hook.IsDraining(s.execution) {
		return true
	}
	if c.Kind != steplog.Loop && c.limits.maxAttempts == 0 && c.limits.timeout == 0 || !s.Progressed() {
		return false
	}
	deadline, isTimed := s.execution.Deadline()
	return isTimed && time.Until(deadline) < time.Since(s.began)
}

// run calls fn as the step's function. It returns the job's result, if that was set while the step or loop ran.
func (c *stepCall) run(ctx context.Context, inTx bool, fn func(context.Context) error) (result []byte, err error) {
	ctx = context.WithValue(ctx, branchKey{}, c.Open(inTx))
	if c.limits.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, c.limits.timeout, settle.ErrTimeout)
		defer cancel()
	}
	err = errFunctionExited
	defer func() {
		c.ending = history.Broken
		if result, err = c.Close(err); err != nil {
			c.ending = history.Failed
		}
	}()
	return nil, fn(ctx)
}
