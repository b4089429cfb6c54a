package schema

// IDWriter is for a database whose planner may scan a small table for a list of ids, and then wait for the
// locks on other rows. Without it, a plain UPDATE or DELETE is used.
type IDWriter interface {
	// WriteByID returns a statement that finds its rows in the index of the ID column, and applies the
	// assignments. Without any, it deletes the rows. The condition does not qualify its columns.
	WriteByID(l *Layout, set []string, condition string) string
}
