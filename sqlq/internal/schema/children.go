package schema

import (
	"context"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file has the parts of child jobs that package batch shares with retention and deletions.

// ChildrenTable returns the name of the table that links each batch of child jobs to its parent. It is in the job
// table's schema, and exists only if a program uses children.
func ChildrenTable(jobs string) string { return jobs + "_children" }

// WakesParent is the completions of such a batch, also after it has finished. It has no job to enqueue. It lets every
// process recognize the batch, without a privilege on the table of children.
const WakesParent = `[{"on":"parent"}]`

// HoldsChildren is the condition that the batch b holds child jobs.
const HoldsChildren = "b.completions = '" + WakesParent + "'"

// ReleasedColumn is the column of the table of children that is 1 once the parent no longer reads the batch's members.
// A table without its migration lacks it.
const ReleasedColumn = "released"

// HasReleasedColumn reports whether the columns of a table of children include [ReleasedColumn].
func HasReleasedColumn(found []Column) bool {
	return slices.ContainsFunc(found, func(c Column) bool { return c.Name == ReleasedColumn })
}

// IsReleased returns the condition that the row c of a job table's children is released.
func IsReleased(ctx context.Context, ex driver.Execer, jobs *Layout) (string, error) {
	found, err := jobs.d.Found(ctx, ex, jobs.Place(), ChildrenTable(jobs.Name))
	if !HasReleasedColumn(found) {
		return "(1 = 0)", err
	}
	return "(c." + ReleasedColumn + " = 1)", err
}
