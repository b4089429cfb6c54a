package postgres

import (
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file keeps reads away from a standby behind a proxy.

const (
	// askPrimary locks nothing, but proxies take it for a write.
	askPrimary = "SELECT pg_is_in_recovery() FOR UPDATE"
	// noLoadBalance keeps a read on the primary with any settings of Pgpool-II.
	noLoadBalance = "/*NO LOAD BALANCE*/ "
)

// OnPrimary returns the steps of a transaction that runs reads on the primary, or fails. Pgpool-II routes
// each statement by itself, and other poolers send all to the server that askPrimary checks.
func (dialect) OnPrimary(reads []driver.Step) []driver.Step {
	all := []driver.Step{{SQL: askPrimary, Rows: rejectStandby}}
	for _, read := range reads {
		read.SQL = noLoadBalance + read.SQL
		all = append(all, read)
	}
	return all
}

// rejectStandby fails as a write would, because some proxies send even a write to a standby.
func rejectStandby(rows driver.Rows) error {
	var standby bool
	if rows.Next() {
		if err := rows.Scan(&standby); err != nil {
			return err
		}
	}
	if standby {
		return &pgconn.PgError{Severity: "ERROR", Code: codeReadOnly, Message: "the transaction reached a standby"}
	}
	return nil
}

// needsPrimary reports whether steps come from OnPrimary.
func needsPrimary(steps []driver.Step) bool { return len(steps) > 0 && steps[0].SQL == askPrimary }

// ReadOnly reports whether err comes from a standby or a read-only session.
func (dialect) ReadOnly(err error) bool { return isReadOnly(err) }

// ReplicaCheck returns a query that is true on a standby. Pgpool-II would send pg_is_in_recovery to the primary.
func (dialect) ReplicaCheck() string { return "SELECT current_setting('transaction_read_only')::bool" }

// ReplicaFix names the settings that keep reads on the primary.
func (dialect) ReplicaFix() string {
	return `route all statements to the primary: in Pgpool-II, set user_redirect_preference_list = 'USER:primary' or load_balance_mode = off; in PgCat, set default_role = "primary"`
}
