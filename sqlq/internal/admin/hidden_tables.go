package admin

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// tableHider is a dialect whose catalog omits the tables on which the account has no privilege.
type tableHider interface {
	// NoSuchTable reports whether a statement has failed because its table does not exist.
	NoSuchTable(err error) bool
}

// ConfirmAbsent checks a table that the catalog does not list. It returns the server's error if the table may
// exist nevertheless, because the account is denied access to its name. ref is the quoted name. ex stays usable.
func ConfirmAbsent(ctx context.Context, db *database.Database, ex driver.Execer, ref string) error {
	d, hides := db.Dialect.(tableHider)
	if !hides {
		return nil
	}
	_, err := driver.QueryOne(database.StatementContext(ctx, db), ex, "SELECT 1 FROM "+ref+" WHERE 1 = 0", nil, new(int))
	if d.NoSuchTable(err) {
		return nil
	}
	return err
}
