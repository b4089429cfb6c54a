package job

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/sqlq"
)

// Child is a child job that has ended.
type Child[T, R any] struct {
	// ID is the child's id. It is empty if the child was deleted.
	ID     string
	Args   T
	Result R
	// Err is nil if the child has succeeded. Otherwise it is one of the errors of [Result].
	Err error
}

// ChildError reports that child jobs have ended without a result. It is marked with [settle.Permanent], and wraps
// the error of the first of them.
type ChildError struct {
	// Failed counts those children, and Total all children of the call.
	Failed, Total int
	first         error
}

func (e *ChildError) Error() string {
	return fmt.Sprintf("%d of %d child jobs failed: %v", e.Failed, e.Total, e.first)
}

func (e *ChildError) Unwrap() error { return e.first }

// Map enqueues one child job for each element of args, waits until all have ended, and returns them in the same
// order. It is a wait like [Sleep], so return its error. The step's name is name. The worker must pass the type to
// [Router.Use], and the job must be in the table of an app; otherwise the error is permanent.
//
// The children are enqueued once, with the arguments of the first call. They go to the parent's queue unless [To]
// names another queue of the table. They inherit the parent's headers and key, except the key of a FIFO queue. More
// than 10,000 children, an [ID] and a unique option are permanent errors.
//
// If a child has failed or was deleted, Map returns all children together with a [*ChildError]. That error is not
// stored: after the parent is resumed or redriven, Map runs each failed child again, unless it has one attempt.
// Cancelling the parent cancels its children, and deleting it with DeleteJobs deletes them.
func (t *Returning[T, R]) Map(ctx context.Context, name string, args []T, options ...Option) ([]Child[T, R], error) {
	return mapChildren[T, R](ctx, t.Type, name, args, options)
}

// Call is like [Returning.Map] for one child, and returns its result.
func (t *Returning[T, R]) Call(ctx context.Context, name string, args T, options ...Option) (result R, err error) {
	children, err := t.Map(ctx, name, []T{args}, options...)
	if err == nil && len(children) != 1 {
		err = stepError(name, settle.Permanent(fmt.Errorf("%w: it has %d children, not one; rename the step", ErrStepChanged, len(children))))
	}
	if err != nil {
		return result, err
	}
	return children[0].Result, nil
}

// Map is [Returning.Map] for a type without a result.
func (t *Type[T]) Map(ctx context.Context, name string, args []T, options ...Option) ([]Child[T, struct{}], error) {
	return mapChildren[T, struct{}](ctx, t, name, args, options)
}

// Call is [Returning.Call] for a type without a result.
func (t *Type[T]) Call(ctx context.Context, name string, args T, options ...Option) error {
	_, err := t.Map(ctx, name, []T{args}, options...)
	return err
}

func (t *Type[T]) key() awaitableKey { return awaitableKey{name: t.name} }

func (t *Type[T]) serve(host workflow.Host) { host.UseChildren() }

func mapChildren[T, R any](ctx context.Context, t *Type[T], name string, args []T, options []Option) (children []Child[T, R], err error) {
	var failure error
	err = wait(ctx, name, steplog.Children, func(ctx context.Context, c *stepCall) error {
		job, err := c.stepper.execution.workflowFor(t)
		if err != nil {
			return err
		}
		if len(args) > workflow.MaxChildren {
			return settle.Permanent(fmt.Errorf("%d children exceed the limit of %d; give each child a part of the work", len(args), workflow.MaxChildren))
		}
		if c.entry.At.IsZero() {
			msgs, err := t.childMessages(c.stepper.execution.delivery, job, args, options)
			if err != nil {
				return err
			}
			return c.startChildren(ctx, job, msgs)
		}
		stored, err := c.awaitChildren(ctx, job)
		if err != nil {
			return err
		}
		children, failure = childrenOf[T, R](t, c.entry, args, stored)
		return nil
	})
	if failure != nil {
		err = stepError(name, settle.Permanent(failure))
	}
	return children, err
}

// childMessages returns the jobs for the arguments of a call.
func (t *Type[T]) childMessages(parent *settle.Delivery, job workflow.Job, args []T, options []Option) ([]settle.Message, error) {
	msgs := make([]settle.Message, len(args))
	now := time.Now()
	for i := range args {
		m, err := t.message(args[i], now, options)
		switch {
		case err != nil:
			return nil, fmt.Errorf("args[%d]: %w", i, err)
		case m.ID != "" || m.Unique != settle.Unique{}:
			return nil, settle.Permanent(errors.New("a child with an ID or a unique key could be skipped as a duplicate; remove that option, also from the type's Defaults"))
		case m.Key == "" && !job.IsOrdered():
			m.Key = parent.Key
		}
		own := m.Headers
		m.Headers = settle.Headers{}
		for name, value := range parent.Headers {
			if !headers.IsBookkeeping(name) {
				m.Headers[name] = value
			}
		}
		maps.Copy(m.Headers, own)
		m.Headers[workflow.ChildHeader] = strconv.Itoa(i)
		msgs[i] = m
	}
	return msgs, nil
}

// digest identifies the arguments of a call by their bodies.
func digest(count int, body func(i int) []byte) string {
	h := sha256.New()
	for i := range count {
		b := body(i)
		_, _ = fmt.Fprintf(h, "%d %s", len(b), b) // a hash cannot fail
	}
	return fmt.Sprintf("%.12x", h.Sum(nil))
}

// childrenOf returns the children of a finished call in their order. A failed child gives a *ChildError.
func childrenOf[T, R any](t *Type[T], entry steplog.Entry, args []T, stored []workflow.Child) ([]Child[T, R], error) {
	// A publish middleware may have changed the stored bodies, so they are decoded only if the arguments differ.
	sameArgs := len(args) == entry.Count && entry.Digest == digest(len(args), func(i int) []byte {
		body, _ := t.encode(args[i]) // the first call has encoded all its arguments, so this one differs
		return body
	})
	children := make([]Child[T, R], entry.Count)
	for i := range children {
		children[i].Err = errChildDeleted
		if sameArgs {
			children[i].Args = args[i]
		}
	}
	for _, s := range stored {
		i, err := strconv.Atoi(s.Message.Headers.Get(workflow.ChildHeader))
		if err != nil || i < 0 || i >= len(children) {
			continue // a handler has added it to the batch
		}
		child := &children[i]
		child.ID = s.ID
		child.Result, child.Err = resultOf[R](s)
		if sameArgs {
			continue
		}
		if child.Args, err = t.Decode(&settle.Delivery{Body: s.Message.Body, ContentEncoding: s.Message.ContentEncoding}); err != nil {
			return nil, fmt.Errorf("%w: the arguments differ from those of the first call, and %w", ErrStepChanged, err)
		}
	}
	failure := &ChildError{Total: len(children)}
	for _, child := range children {
		if child.Err == nil {
			continue
		}
		if failure.Failed++; failure.first == nil {
			failure.first = child.Err
		}
	}
	if failure.Failed > 0 {
		return children, failure
	}
	return children, nil
}

var errChildDeleted = fmt.Errorf("%w: the child job was deleted, or moved to a dead-letter table", sqlq.ErrNotFound)

// resultOf returns the result of a child that has ended.
func resultOf[R any](child workflow.Child) (result R, err error) {
	switch child.Final {
	case sqlq.FinalSucceeded:
		result, err = decodeResult[R](child.Result)
	case "":
		err = fmt.Errorf("%w: its final state is unknown", ErrNoRecord)
	default:
		err = &EndedError{State: child.Final, Cause: child.Cause}
	}
	if err != nil {
		err = fmt.Errorf("job %s: %w", child.ID, err)
	}
	return result, err
}
