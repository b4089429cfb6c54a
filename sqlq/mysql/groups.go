package mysql

// SkipsInGroupBy implements schema.GroupSkipper.
func (dialect) SkipsInGroupBy() bool { return true }
