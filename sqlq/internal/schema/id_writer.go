package schema

// IDWriter is for a database whose planner may scan a small table for a list of ids, and then wait for the
// locks on other rows. Without it, a plain UPDATE or DELETE is used.
type IDWriter interface {
	// WriteByID returns a statement that finds its rows in the index of the ID column, and applies the
	// assignments. Without any, it deletes the rows. The condition does not qualify its columns.
	WriteByID(l *Layout, set []string, condition string) string
	// TableByID returns the table with the alias t, for a query that finds its rows in that index.
	TableByID(l *Layout) string
}

// TableByID returns the table with the alias t, for a query that locks a list of ids.
func TableByID(l *Layout) string {
	if d, ok := DialectOf(l).(IDWriter); ok && l.Column(RoleID).Index != "" {
		return d.TableByID(l)
	}
	return l.Ref() + " AS t"
}
