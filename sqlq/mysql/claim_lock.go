package mysql

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file locks the rows that a claim finds, in the way that suits the server.

// snapshotIsolation is a setting of MariaDB that is on by default since 11.6. Even at READ COMMITTED, a
// statement with a plain subquery then fails with error 1020 for a row that another claim has just changed.
const snapshotIsolation = "innodb_snapshot_isolation"

// earlySubqueries makes MariaDB run the subquery of skipEmptyPriorities before it chooses the ranges. By
// default it does so only if it expects at most 100 index entries, including dead ones.
const earlySubqueries = "expensive_subquery_limit = 4294967295"

// ForServer implements schema.ClaimAdapter.
func (d dialect) ForServer(ctx context.Context, db driver.Execer) (schema.Dialect, error) {
	vars, err := readVariables(ctx, db)
	if err != nil || !vars.mariadb() {
		return d, err
	}
	d.mariaDBSettings = earlySubqueries
	if _, ok := vars[snapshotIsolation]; ok { // its value can change while a consumer runs
		d.mariaDBSettings += ", " + snapshotIsolation + " = OFF"
	}
	return d, nil
}

// lockDue is like selectDue, but locks the rows and skips those that are locked. It returns a whole
// statement. MariaDB's locking scans read the row of each dead index entry, so its leases avoid them.
func (d dialect) lockDue(l *schema.Layout, limit, also string, exprs ...string) string {
	if d.mariaDBSettings == "" { // on MySQL, skipEmptyPriorities would only repeat the ranges of every floor
		return selectDue(l, limit, also, exprs...) + skipLocked
	}
	rows := dueRows(l, also)
	rows = where(rows, skipEmptyPriorities(l, rows))
	query := inClaimOrder(l, limit, rows, exprs...) + skipLocked
	_, leases := l.Form.(sqlq.Lease) // for RowLock, see locksClaimEntry
	if leases && l.Index.Claim != "" && l.Index.Bypassed == "" {
		query = lockByID(l, limit, rows, exprs)
	}
	return "SET STATEMENT " + d.mariaDBSettings + " FOR " + query
}

// lockByID scans the claim index without locks, and tries to lock each row that it finds by its id. The scan
// sees a snapshot, so the outer query checks and reads the current version of each locked row.
func lockByID(l *schema.Layout, limit, rows string, exprs []string) string {
	id := l.Q(schema.RoleID)
	claimable := where("e."+id+" = t."+id, l.Mine("e"), due(l, "e"), unleased(l, "e"))
	locked := fmt.Sprintf("(SELECT 1 FROM %s AS e FORCE INDEX FOR JOIN (%s) WHERE %s LIMIT 1%s) IS NOT NULL",
		l.Ref(), quote(l.Column(schema.RoleID).Index), claimable, skipLocked)
	ids := inClaimOrder(l, limit, where(rows, locked), "t."+id+" AS settle_id")
	return selectListed(l, ids, strings.Join(exprs, ", "), skipLocked)
}
