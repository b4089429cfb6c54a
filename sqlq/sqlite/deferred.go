package sqlite

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// OfTable implements schema.Dialect. Only a deferred foreign key fails at commit, and SQLite does not
// say which one. So OfTable reports whether any foreign key refers to the table.
func (dialect) OfTable(ctx context.Context, db driver.Execer, l *schema.Layout, err error) (bool, error) {
	if code(err) != codeConstraint {
		return false, nil
	}
	rows, err := db.Query(ctx, `SELECT count(*) FROM sqlite_schema AS m JOIN pragma_foreign_key_list(m.name) AS f WHERE m.type = 'table' AND lower(f."table") = lower(?)`, l.Name)
	if err != nil {
		return false, err
	}
	n := 0
	if rows.Next() {
		err = rows.Scan(&n)
	}
	return n > 0, errors.Join(err, rows.Err(), rows.Close())
}

// Latest implements schema.Dialect. There is only one writer, which sees every earlier commit.
func (dialect) Latest(query string) string { return query }

// NoWait implements schema.Dialect.
func (dialect) NoWait(query string) string { return query }
