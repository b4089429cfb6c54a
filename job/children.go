package job

import (
	"cmp"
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
// the error of the first of them. Its text has only that child's id and state, so erasing the child erases its error.
type ChildError struct {
	// Failed counts those children, and Total all children of the call.
	Failed, Total int
	first         error
	summary       string // of the first
}

func (e *ChildError) Error() string {
	return fmt.Sprintf("%d of %d child jobs failed: %s", e.Failed, e.Total, e.summary)
}

func (e *ChildError) Unwrap() error { return e.first }

// Map enqueues one child job for each element of args, waits until all have ended, and returns them in the same
// order. It is a wait like [Sleep], so return its error. The step's name is name. The worker must pass the type to
// [Router.Use], and the job must be in the table of an app; otherwise the error is permanent.
//
// The children are enqueued once, with the arguments of the first call. They go to the parent's queue unless [To]
// names another queue of the table. They inherit the parent's priority, headers and key, except the key of a FIFO
// queue. More than 10,000 children, an [ID] and a unique option are permanent errors.
//
// If a child has failed or was deleted, Map returns all children together with a [*ChildError]. If the handler
// returns that error, a resume or a redrive of the parent runs the failed children again, unless they have used
// their only attempt. If the handler goes on instead, the outcome is final: it is stored before the next step starts,
// the failed children never run again, and every later run gets the same children.
//
// Cancelling the parent cancels its descendants, and deleting it deletes them.
func (t *Returning[T, R]) Map(ctx context.Context, name string, args []T, options ...Option) ([]Child[T, R], error) {
	return mapChildren[T, R](ctx, t.Type, name, args, options, false)
}

// Call is like [Returning.Map] for one child, and returns its result.
func (t *Returning[T, R]) Call(ctx context.Context, name string, args T, options ...Option) (result R, err error) {
	children, err := mapChildren[T, R](ctx, t.Type, name, []T{args}, options, true)
	if err != nil {
		return result, err
	}
	return children[0].Result, nil
}

// Map is [Returning.Map] for a type without a result.
func (t *Type[T]) Map(ctx context.Context, name string, args []T, options ...Option) ([]Child[T, struct{}], error) {
	return mapChildren[T, struct{}](ctx, t, name, args, options, false)
}

// Call is [Returning.Call] for a type without a result.
func (t *Type[T]) Call(ctx context.Context, name string, args T, options ...Option) error {
	_, err := t.Map(ctx, name, []T{args}, options...)
	return err
}

func (t *Type[T]) key() awaitableKey { return awaitableKey{name: t.name} }

func (t *Type[T]) serve(host workflow.Host) { host.UseChildren() }

// mapChildren runs a call. isOne reports that the caller expects exactly one child.
func mapChildren[T, R any](ctx context.Context, t *Type[T], name string, args []T, options []Option, isOne bool) (children []Child[T, R], err error) {
	var failure *ChildError
	err = wait(ctx, name, steplog.Children, func(ctx context.Context, c *stepCall) error {
		job, err := c.stepper.execution.workflowFor(t.key())
		switch {
		case err != nil:
			return err
		case len(args) > workflow.MaxChildren:
			return settle.Permanent(fmt.Errorf("%d children exceed the limit of %d; give each child a part of the work", len(args), workflow.MaxChildren))
		case c.Entry.At.IsZero():
			msgs, err := t.childMessages(c.stepper.execution.delivery, job, args, options)
			if err != nil {
				return err
			}
			return c.startChildren(ctx, job, msgs)
		case isOne && c.Entry.Count != 1:
			return settle.Permanent(fmt.Errorf("%w: it has %d children, not one; rename the step", ErrStepChanged, c.Entry.Count))
		}
		// A publish middleware may have changed the stored bodies, so they are decoded only if the arguments differ.
		sameArgs := len(args) == c.Entry.Count && c.Entry.Digest == digest(len(args), func(i int) []byte {
			body, _ := t.encode(args[i]) // the first call has encoded all its arguments, so this one differs
			return body
		})
		if !sameArgs {
			args = nil
		}
		ended, err := c.outcomeOf(ctx, job, !sameArgs)
		if err == nil {
			children, failure, err = childrenOf[T, R](t, args, ended)
		}
		return err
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
		m, err := t.messageWith(workflow.InheritedPriority, args[i], now, options)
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

// childrenOf decodes the children of a call that is over. args is nil if the stored arguments apply. failure is nil
// if all children have succeeded.
func childrenOf[T, R any](t *Type[T], args []T, ended []steplog.Child) (children []Child[T, R], failure *ChildError, err error) {
	children = make([]Child[T, R], len(ended))
	for i, stored := range ended {
		child := &children[i]
		child.ID = stored.ID
		if args != nil {
			child.Args = args[i]
		} else if stored.ID != "" {
			if child.Args, err = t.Decode(&settle.Delivery{Body: stored.Args, ContentEncoding: stored.Encoding}); err != nil {
				return nil, nil, fmt.Errorf("%w: the arguments differ from those of the first call, and %w", ErrStepChanged, err)
			}
		}
		var summary string
		switch state := sqlq.FinalState(stored.State); {
		case stored.ID == "":
			child.Err = errChildDeleted
		case state == "":
			child.Err = fmt.Errorf("job %s: %w: its final state is unknown", stored.ID, ErrNoRecord)
		case state != sqlq.FinalSucceeded:
			child.Err = fmt.Errorf("job %s: %w", stored.ID, &EndedError{State: state, Cause: stored.Cause})
			summary = fmt.Sprintf("job %s ended as %s", stored.ID, state)
		default:
			// A result that does not decode is no failure of the child, because a fix of the code would undo it.
			if child.Result, err = decodeResult[R](stored.Result); errors.Is(err, ErrNoResult) {
				child.Err = fmt.Errorf("job %s: %w", stored.ID, err)
			} else if err != nil {
				return nil, nil, settle.Permanent(fmt.Errorf("%w: child job %s has succeeded, but %w; restore the type of its result", ErrStepChanged, stored.ID, err))
			}
		}
		if child.Err == nil {
			continue
		}
		if failure == nil {
			failure = &ChildError{Total: len(ended), first: child.Err, summary: cmp.Or(summary, child.Err.Error())}
		}
		failure.Failed++
	}
	return children, failure, nil
}

var errChildDeleted = fmt.Errorf("%w: the child job was deleted, or moved to a dead-letter table", sqlq.ErrNotFound)
