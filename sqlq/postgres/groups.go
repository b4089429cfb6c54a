package postgres

// SkipsInGroupBy implements schema.Dialect.
func (dialect) SkipsInGroupBy() bool { return false }
