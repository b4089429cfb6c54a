package sqltest

import "github.com/settlemq/settle/internal/testkit/services"

// The usual tiers of the kinds of database, on which a test repeats itself. Creating a table is slow
// on MySQL and MariaDB.
var (
	// ExtendedOnMySQL leaves MySQL and MariaDB to make check.
	ExtendedOnMySQL = services.Tiers{MySQL: services.Extended, MariaDB: services.Extended}

	// ExtendedOnMariaDB leaves only MariaDB to make check. It is for the test that covers a feature's SQL
	// on MySQL.
	ExtendedOnMariaDB = services.Tiers{MariaDB: services.Extended}

	// LongOnMariaDB leaves MySQL to make check, and MariaDB to make test-all. It is for a package whose
	// code does not distinguish the two. Another test must cover the package on MariaDB.
	LongOnMariaDB = services.Tiers{MySQL: services.Extended, MariaDB: services.TestAll}
)
