package mysql

// IndexesAllRows implements schema.FullIndexer.
func (dialect) IndexesAllRows() {}
