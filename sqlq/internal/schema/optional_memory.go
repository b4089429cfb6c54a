package schema

// InMemorySorter is for a database that keeps sorts, window functions and the undo data of a statement
// in the memory of this process. Statements must then avoid those on an unlimited number of rows.
// Without it, the server is trusted to spill to disk.
type InMemorySorter interface {
	// CountBy returns a query that counts rows by an expression, without sorting them. The expression's
	// values are 0 to values-1. from is a FROM clause without its keyword, and may include a WHERE
	// clause. The result has the columns settle_value and settle_n.
	CountBy(expr string, values int, from string) string
}

// rowsInMemory is the most messages that one statement changes if its undo data is kept in memory. That data
// is about twice the size of the messages.
const rowsInMemory = 20

// RowsPerStatement returns how many messages one statement should change. That is most, unless d is an
// [InMemorySorter].
func RowsPerStatement(d Dialect, most int) int {
	if _, ok := d.(InMemorySorter); ok {
		return min(most, rowsInMemory)
	}
	return most
}
