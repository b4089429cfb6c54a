package schema

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file explains a missing table. Migrate is often not the fix: the process may lack its service's
// table prefix, or the table may be one that an app's Migrate creates only on request.

const noTable = "there is no such table"

// IfPrefixedFix follows the fix for a missing table that an app names with its prefix.
const IfPrefixedFix = "if the service has a table prefix, set the same app.Config.TablePrefix in every process instead"

// maxNamedPrefixes is how many services an error names.
const maxNamedPrefixes = 3

// missingTable returns the error for a queue table that does not exist.
func missingTable(ctx context.Context, ex driver.Execer, d Dialect, t *Table, source string) error {
	const create = "call Migrate, passing it the table's Migrations unless it is the app's job table; or use CreateTable or the SQL from Schema; or correct the name"
	tables, err := listTables(ctx, ex, d, t.Schema)
	if err != nil {
		return ConfigError(source, "Name", fmt.Sprintf("%s (listing the other tables failed: %v)", noTable, err), create+"; "+IfPrefixedFix)
	}
	var fixes []string
	for _, table := range tables {
		prefix, isControl := strings.CutSuffix(table, tableprefix.Control)
		other := prefix + t.Name
		if !slices.Contains(tables, other) && strings.HasSuffix(t.Name, tableprefix.Jobs) { // this process has another prefix
			other = prefix + tableprefix.Jobs
		}
		if isControl && other != t.Name && slices.Contains(tables, other) && len(fixes) < maxNamedPrefixes {
			fixes = append(fixes, fmt.Sprintf("to use the existing table %q, set app.Config.TablePrefix to %q", other, prefix))
		}
	}
	if len(fixes) == 0 {
		return ConfigError(source, "Name", noTable, create)
	}
	return ConfigError(source, "Name", noTable, strings.Join(fixes, "; ")+"; for a new table, "+create)
}

// listTables returns the sorted names of a schema's tables.
func listTables(ctx context.Context, ex driver.Execer, d Dialect, schema string) ([]string, error) {
	rows, err := ex.Query(ctx, d.TablesQuery(), schema)
	if err != nil {
		return nil, err
	}
	var tables []string
	for err == nil && rows.Next() {
		var name string
		err = rows.Scan(&name)
		tables = append(tables, name)
	}
	slices.Sort(tables)
	return tables, errors.Join(err, rows.Err(), rows.Close())
}

// AdviseOwnMigrations replaces the fix if err reports that the table of an outbox or an inbox is missing.
func AdviseOwnMigrations(err error) {
	if config, ok := errors.AsType[*settle.ConfigError](err); ok && strings.HasPrefix(config.Reason, noTable) {
		config.Fix = "pass its Migrations to Migrate, as in a.Migrate(ctx, box.Migrations()); or use CreateTable or the SQL from Schema; or correct the name"
	}
}
