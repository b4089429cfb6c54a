package sqlite

// SkipsInGroupBy implements schema.Dialect.
func (dialect) SkipsInGroupBy() bool { return false }
