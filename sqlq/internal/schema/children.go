package schema

// This file has the parts of child jobs that package batch shares with retention and deletions.

// ChildrenTable returns the name of the table that links each batch of child jobs to its parent. It is in the job
// table's schema, and exists only if a program uses children.
func ChildrenTable(jobs string) string { return jobs + "_children" }

// WakesParent is the completions of such a batch, also after it has finished. It has no job to enqueue. It lets every
// process recognize the batch, without a privilege on the table of children.
const WakesParent = `[{"on":"parent"}]`

// HoldsChildren is the condition that the batch b holds child jobs.
const HoldsChildren = "b.completions = '" + WakesParent + "'"
