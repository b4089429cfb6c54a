package job

import (
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/workflow"
)

// This file connects the waits for signals and children to the app that serves them.

// link keeps the embedded field unexported.
type link = workflow.Link

// Awaitable is a [*Signal], a [*Type] or a [*Returning].
type Awaitable interface {
	// key identifies it among the arguments of Use.
	key() awaitableKey
	// serve makes the process end the waits for it.
	serve(workflow.Host)
}

type awaitableKey struct {
	name     string
	isSignal bool
}

// Use declares the signals that the router's handlers await, and the job types that they call as children. The
// process then delivers these signals and continues the parents, also after a restart. A wait for anything else is a
// permanent error. Repeating an argument has no effect.
//
// Call Use before the app's Migrate, because child jobs need a table of their own. Only the router of an app with a
// database serves signals and children.
func (r *Router) Use(awaited ...Awaitable) {
	for _, a := range awaited {
		if !a.key().isSignal {
			r.hasChildren.Store(true)
		}
		if _, repeated := r.awaited.LoadOrStore(a.key(), nil); !repeated && workflow.HostOf(&r.link) != nil {
			a.serve(workflow.HostOf(&r.link))
		}
	}
}

// hurry implements [workflow.Host].Hurry for any router.
func (r *Router) hurry() {
	if host := workflow.HostOf(&r.link); host != nil {
		host.Hurry()
	}
}

// workflowFor returns the database's side of a job that waits for a.
func (x *execution) workflowFor(a Awaitable) (workflow.Job, error) {
	job, isFake := x.native.(workflow.Job)
	row, isRow := x.native.(workflow.Row)
	host := workflow.HostOf(&x.router.link)
	if !isFake && (!isRow || host == nil) {
		return nil, settle.Permanent(fmt.Errorf("%w: signals and child jobs need an app with a database; register the handler with the Router of app.New", errors.ErrUnsupported))
	}
	if _, declared := x.router.awaited.Load(a.key()); !declared {
		return nil, settle.Permanent(fmt.Errorf("the router does not serve %q; pass it to Router.Use in every worker that runs this job", a.key().name))
	}
	if isFake {
		return job, nil
	}
	return host.Job(row.Origin())
}
