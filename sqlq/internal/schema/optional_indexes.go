package schema

// FullIndexer is for a database without partial indexes, whose claim index therefore has the processed
// rows too. Without it, the groups of waiting and of processed rows are listed separately. In a full
// index, each of those lists would scan the rows of the other.
type FullIndexer interface {
	// IndexesAllRows marks the dialect. It is never called.
	IndexesAllRows()
}
