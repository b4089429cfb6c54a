package job

import (
	"cmp"
	"context"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/workflow"
)

// newerVersionError reports that a job has a higher version than this worker's type.
type newerVersionError struct {
	job, worker int
	revision    string // of the job's steps
}

func (e *newerVersionError) Error() string {
	return fmt.Sprintf("a worker with a newer version of its type has begun the job: the job has version %d, but this worker has version %d", e.job, e.worker)
}

// Version declares the version of a type's handler, which is 1 by default. Raise it when you change the handler's
// steps, and keep the old steps in a branch on [VersionOf] until their jobs have finished.
//
// A job keeps the version of the worker that first runs it. A worker with a lower version snoozes the job, and
// dead-letters it after [Router].UnknownGrace. A type without Version does both only at its first step or wait. So
// deploy Version(1) before version 2 if the handler has an effect outside a step.
func Version(n int) Setting { return func(p *policy) { p.version = &n } }

func (p *policy) declaredVersion() int { return *cmp.Or(p.version, new(1)) }

// fixVersion stores or checks the job's version before its handler starts, if the type declares one.
func (x *execution) fixVersion() error {
	if x.policy.version == nil {
		return nil
	}
	s, err := stepperOf(x)
	if err != nil { // the job cannot have steps
		return nil
	}
	return s.load(x)
}

// VersionOf returns the version of the running job, which is the same in all its runs; see [Version].
//
// If the version cannot be read, no further step starts and the run fails, whatever the handler returns. A job that
// cannot store steps, as on a broker, has no version of its own, and VersionOf panics.
func VersionOf(ctx context.Context) int {
	s, err := stepperOf(ctx)
	if err != nil {
		panic("job: VersionOf: " + err.Error())
	}
	if err := s.load(ctx); err != nil {
		s.Fail(fmt.Errorf("job: reading its version: %w", err))
		return s.execution.policy.declaredVersion()
	}
	return s.Version()
}

// RowID returns the id of the running job's row, which [Signal.Send] and a queue's Get and Cancel take. Delivery.ID
// differs from it if the job has an [ID], or has passed through an outbox. RowID returns "" unless ctx is that of a
// [Router]'s handler on a queue table.
func RowID(ctx context.Context) string {
	if d, ok := ctx.Value(deliveryKey{}).(*settle.Delivery); ok {
		if row, ok := d.Native.(workflow.Row); ok {
			return row.Origin().ID
		}
	}
	return ""
}
