package action

import "context"

// CompletedFinder is a [Reader] that finds the groups with completed jobs.
type CompletedFinder interface {
	// WithCompleted returns those of the groups that have a completed job. It reads one row of each.
	WithCompleted(ctx context.Context, groups []string) ([]string, error)
}
