package app

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/control"
)

// This file finds out which format of stored steps every worker of the app's table reads.

const (
	// formatMaxAge is how long the jobs of a process share one reading of the workers' reports.
	formatMaxAge = 2 * time.Second
	// unreportedDeploy is how long after its start a process without reports assumes that older workers still run.
	unreportedDeploy = 15 * time.Minute
)

var formatTask = outage.Task{
	Name: "reading which format of steps the workers support", Effect: "jobs use the last known format, or else the oldest", Once: true,
}

// readableFormat caches the result of [control.OldestStepsFormat]. It is safe for concurrent use.
type readableFormat struct {
	started time.Time
	format  atomic.Int64
	check   outage.Check

	turn chan struct{} // its holder reads the reports, while other jobs wait for the result
	read time.Time     // when the last reading ended; guarded by turn
}

// newReadableFormat returns a cache that has the oldest format until a reading succeeds.
func newReadableFormat() *readableFormat {
	f := &readableFormat{started: time.Now(), turn: make(chan struct{}, 1)}
	f.format.Store(1)
	return f
}

// ReadableFormat implements [workflow.Host]. Only a job with steps or signals causes a call, so nothing is
// read for any other.
func (h workflowHost[Q]) ReadableFormat(ctx context.Context) int {
	a := h.a
	f := a.format
	call := ctx
	if deadline, ok := ctx.Deadline(); ok { // a locked control table must not use up the job's timeout
		var cancel context.CancelFunc
		call, cancel = context.WithTimeout(ctx, time.Until(deadline)/4)
		defer cancel()
	}
	select {
	case f.turn <- struct{}{}:
		defer func() { <-f.turn }()
	case <-call.Done():
		return int(f.format.Load())
	}
	if time.Since(f.read) < formatMaxAge {
		return int(f.format.Load())
	}
	format, complete, err := control.OldestStepsFormat(call, a.Control, a.table.Name)
	f.check.Record(ctx, a.logger(), formatTask, err)
	if err == nil {
		if !complete && time.Since(f.started) < unreportedDeploy {
			format = 1
		}
		f.format.Store(int64(format))
	}
	if ctx.Err() == nil { // the cancellation of one job says nothing about the table
		f.read = time.Now()
	}
	return int(f.format.Load())
}
