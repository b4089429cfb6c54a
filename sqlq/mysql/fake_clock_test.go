package mysql

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// onFakeClock runs a test on the fake clock, with a DB that connects to dsn. Statements take no time,
// however slow the machine is. Lock waits and SLEEP take real time, and stop the clock.
func onFakeClock(t *testing.T, dsn string, test func(t *testing.T, db *DB)) {
	t.Helper()
	sqltest.OnFakeClock(t, sqltest.MySQL, dsn, func(t *testing.T, connect func() *sqltest.ClockLine) {
		test(t, openDSN(t, connect().DSN, Options{}))
	})
}
