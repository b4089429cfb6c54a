package app

import "context"

// ReadableFormat returns the format of steps that a run of a job would get.
func (a *App[Q]) ReadableFormat(ctx context.Context) int {
	return workflowHost[Q]{a}.ReadableFormat(ctx)
}
