package mysql

import "strings"

// withoutSnapshotCheck returns a statement that does not fail with error 1020; see [snapshotIsolation]. Use it
// for each statement that both reads rows without a lock and locks rows. The statement must check the current
// version of the rows that it locks.
func (d dialect) withoutSnapshotCheck(statement string) string {
	if !strings.Contains(d.mariaDBSettings, snapshotIsolation) {
		return statement
	}
	return "SET STATEMENT " + snapshotIsolation + " = OFF FOR " + statement
}
