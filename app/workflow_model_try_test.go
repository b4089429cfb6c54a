package app_test

import (
	"context"

	"github.com/settlemq/settle/job"
)

// This file adds job.Try to TestWorkflows_MatchModel. Without it, the test also compiles on a release that lacks Try.

func init() {
	modelTry = func(ctx context.Context, n *node, attempt func(context.Context) (string, error)) (string, error, error) {
		var limits []job.Setting
		if n.limit > 0 {
			limits = append(limits, job.MaxAttempts(n.limit), job.Backoff(modelBackoff))
		}
		return job.Try(ctx, n.name, attempt, limits...)
	}
}
