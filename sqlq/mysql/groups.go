package mysql

// SkipsInGroupBy implements schema.Dialect.
func (dialect) SkipsInGroupBy() bool { return true }
