package schema

// GroupSkipper is for a database that can list the groups of a table with one index probe for each, and
// that has OFFSET in subqueries. Without it, a list of the jobs of all queues reads every unfinished row.
type GroupSkipper interface {
	// SkipsInGroupBy reports whether a GROUP BY skips from one group to the next. Otherwise a recursive
	// query does.
	SkipsInGroupBy() bool
}
