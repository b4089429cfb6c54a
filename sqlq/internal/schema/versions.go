package schema

import (
	"context"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file records how the standard tables have evolved. A table works without later columns, and
// older releases ignore columns they do not know. The columns therefore identify a table's version,
// and no version number is stored.

// AddedRoles lists the roles added after the first version of the standard tables. Append a new
// role with the next free number, which is above migration.VerifyVersion. The effect of a
// released migration never changes; the files in testdata/migrations pin it.
var AddedRoles = []struct {
	Role    Role
	Version int    // the migration that adds the column; the next one adds its index, which some databases build separately
	without string // the warning at start if the column is missing; empty for none
}{
	{RoleCreatedAt, 2, "message age is unknown"},
	{RoleUnique, 3, "messages with a unique key are rejected"},
	{RoleExpiresAt, 5, "messages with Expires are rejected"},
	{RoleSnoozes, 6, ""}, // reported at the first snooze, see [UncountedSnoozes]
	// Versions 7 to 12 add Priority and ProcessedAt; see migrate/optional.go.
	{RoleFinalState, 13, "jobs have no record"},
	{RoleHistory, 13, ""},
	{RoleResult, 13, ""},
	{RoleProgress, 13, ""},
	{RoleSteps, 14, "durable steps fail"},
	{RoleBatch, 15, "jobs cannot join a batch"},
}

// MigrationWarnings returns the warnings logged at start for an outdated table: which features are
// missing, and how to migrate.
func MigrationWarnings(ctx context.Context, t *Table, db driver.Execer, l *Layout, source string) (weak []error, err error) {
	d := l.d
	for _, came := range AddedRoles {
		name := t.ColumnName(came.Role)
		switch {
		case name == "", came.without == "":
		case !l.Has(came.Role):
			var names, add []string
			for _, same := range AddedRoles {
				if _, found := l.found[t.ColumnName(same.Role)]; same.Version == came.Version && !found {
					names = append(names, strconv.Quote(t.ColumnName(same.Role)))
					add = append(add, d.AddColumn(t, same.Role)...)
				}
			}
			weak = append(weak, fmt.Errorf("%s: the table has no column %s, so %s: migration %d adds it, and so does Migrate; run: %s",
				source, strings.Join(names, " or "), came.without, came.Version, strings.Join(add, "; ")))
		case came.Role == RoleUnique:
			kept, err := d.KeepsApart(ctx, db, l)
			if err != nil {
				return nil, d.Explain(source, fmt.Errorf("checking the unique key index: %w", err))
			}
			add, _ := d.AddIndex(l, l.KeyIndex())
			switch {
			case kept:
			case add == "":
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: a partitioned table cannot have one; remove Table.Unique",
					source, strings.Join(l.KeyColumns(), " and "), came.without))
			default:
				weak = append(weak, fmt.Errorf("%s: the table has no unique index on exactly %s, so %s: migration %d creates it, and so does Migrate; run: %s",
					source, strings.Join(l.KeyColumns(), " and "), came.without, came.Version+1, add))
			}
		}
	}
	return weak, nil
}

// OtherNameFix is the fix for a table name that the application already uses.
const OtherNameFix = "give settle's table another name or schema: set app.Config.TablePrefix (command: -table-prefix), " +
	"or without an app the name in the table's own settings"

// IfForeignFix follows the fix for a table that may be either settle's or the application's.
const IfForeignFix = "if it is your application's table, " + OtherNameFix

// CreationMark returns the comment on a table that a migration has created. It is stored in databases,
// so it never changes. It depends on the name, because a copy of the table can inherit the comment.
func (t *Table) CreationMark() string {
	return fmt.Sprintf("created by a settle migration (%08x)", crc32.ChecksumIEEE([]byte(t.Name)))
}
