package mysql

// NoSuchTable reports whether a statement has failed because its table does not exist. The catalog cannot show
// that, because it also omits the tables on which the account has no privilege.
func (dialect) NoSuchTable(err error) bool { return errorNumber(err) == erNoTable }
