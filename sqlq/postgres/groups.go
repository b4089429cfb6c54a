package postgres

// SkipsInGroupBy implements schema.GroupSkipper.
func (dialect) SkipsInGroupBy() bool { return false }
