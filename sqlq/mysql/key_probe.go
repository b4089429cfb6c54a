package mysql

// SkippingLocks returns query as a locking read that leaves out locked rows. MariaDB fails such a read with error
// 1180 while innodb_lock_wait_timeout is 0, so the statement has its own timeout, which it never needs.
func (dialect) SkippingLocks(query string) string {
	return "/*M! SET STATEMENT innodb_lock_wait_timeout = 1 FOR */ " + query + " FOR UPDATE SKIP LOCKED"
}
