package sqlite

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/engine"
)

// OfTable implements engine.Dialect. Only a deferred foreign key fails at commit, and SQLite does not
// say which one. So OfTable reports whether any foreign key refers to the table.
func (dialect) OfTable(ctx context.Context, db engine.Execer, l *engine.Layout, err error) (bool, error) {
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

// Latest implements engine.Dialect. There is only one writer, which sees every earlier commit.
func (dialect) Latest(query string) string { return query }

// NoWait implements engine.Dialect.
func (dialect) NoWait(query string) string { return query }
