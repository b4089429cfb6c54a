package job

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
)

// This file connects the waits for signals and children to the app that serves them.

// link keeps the embedded field unexported.
type link = workflow.Link

// Awaitable is a [*Signal], a [*Mailbox], a [*Type] or a [*Returning].
type Awaitable interface {
	// key identifies it among the arguments of Use.
	key() awaitableKey
	// serve makes the process end the waits for it.
	serve(workflow.Host)
}

type awaitableKey struct {
	name     string
	receiver workflow.Receiver // zero for a job type
}

func signalKey(r workflow.Receiver) awaitableKey { return awaitableKey{r.Name, r} }

// Use declares the signals and mailboxes that the router's handlers await, and the job types that they call
// as children. The process then delivers these signals and continues the parents, also after a restart. A
// wait for anything else is a permanent error. Repeating an argument has no effect. Use panics if two signals
// or mailboxes have one name, but differ in their type or kind.
//
// Call Use before the app's Migrate, because child jobs need a table of their own. Only the router of an app with a
// database serves signals and children.
func (r *Router) Use(awaited ...Awaitable) {
	for _, a := range awaited {
		if receiver := a.key().receiver; receiver.Type != nil {
			r.useName(receiver)
		}
		if _, repeated := r.awaited.LoadOrStore(a.key(), nil); !repeated && workflow.HostOf(&r.link) != nil {
			a.serve(workflow.HostOf(&r.link))
		}
	}
}

// useName reserves the name of a signal or a mailbox, whose queue can have only one handler.
func (r *Router) useName(receiver workflow.Receiver) {
	r.hasSignals.Store(true)
	if first, _ := r.awaited.LoadOrStore(receiver.Name, receiver); first != receiver {
		panic(&settle.ConfigError{
			Source: fmt.Sprintf("signal %q", receiver.Name), Setting: "Router.Use",
			Reason: fmt.Sprintf("it is defined twice, as a %v and as a %v", first, receiver), Fix: "share one definition, or rename one of them",
		})
	}
}

// workflow returns the database's side of the job.
func (x *execution) workflow() (workflow.Job, error) {
	if job, isFake := x.native.(workflow.Job); isFake {
		return job, nil
	}
	row, isRow := x.native.(workflow.Row)
	host := workflow.HostOf(&x.router.link)
	if !isRow || host == nil {
		return nil, errNoApp
	}
	return host.Job(row.Origin())
}

var errNoApp = settle.Permanent(fmt.Errorf("%w: signals, child jobs and long workflows need an app with a database; register the handler with the Router of app.New", errors.ErrUnsupported))

// workflowFor is like workflow for a job that waits for the Awaitable with the given key.
func (x *execution) workflowFor(key awaitableKey) (workflow.Job, error) {
	job, err := x.workflow()
	if _, declared := x.router.awaited.Load(key); err == nil && !declared {
		return nil, settle.Permanent(fmt.Errorf("the router does not serve %q; pass it to Router.Use in every worker that runs this job", key.name))
	}
	return job, err
}

// readableFormat returns the newest format of steps that all workers read, for a job that has a workflow.
func (x *execution) readableFormat(ctx context.Context) int {
	if _, isFake := x.native.(workflow.Job); isFake {
		return steplog.Newest
	}
	return workflow.HostOf(&x.router.link).ReadableFormat(ctx)
}
