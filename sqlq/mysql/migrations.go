package mysql

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file alters a live table. Statements name their algorithm, so that the server rejects a change
// that would block the table. Each still waits for the open transactions on the table, and other
// statements queue behind it.

const instant = ", ALGORITHM=INSTANT"

// AddColumn implements schema.Dialect. Existing rows get a constant or NULL instead of a computed
// default, which would make the server rebuild the table.
func (d dialect) AddColumn(t *schema.Table, r schema.Role) []string {
	as, filled, computed := strings.Cut(schema.DefinitionOf(definitions, r), " DEFAULT (")
	if computed && strings.Contains(as, "NOT NULL") {
		as += " DEFAULT '2000-01-01'"
	}
	all := []string{t.AddColumnSQL(d, r, as) + instant}
	if computed {
		all = append(all, fmt.Sprintf("ALTER TABLE %s ALTER COLUMN %s SET DEFAULT (%s", schema.QuotedName(d, t.Schema, t.Name), quote(t.ColumnName(r)), filled))
	}
	return all
}

// AddIndex implements schema.Dialect.
func (d dialect) AddIndex(l *schema.Layout, i *schema.Index) (text string, alone bool) {
	kind := "INDEX"
	if i.Unique {
		kind = "UNIQUE INDEX"
	}
	columns := indexColumns(&l.Table, i)
	if i.Where != "" { // the index has all rows, and no claim depends on its order
		columns = fittedColumns(l, i.Columns...)
	}
	return fmt.Sprintf("CREATE %s %s ON %s %s ALGORITHM=INPLACE LOCK=NONE", kind, quote(indexName(l.Name, i.Suffix)), l.Ref(), columns), false
}

// DropIndex implements schema.Dialect.
func (d dialect) DropIndex(t *schema.Table, i *schema.Index) string {
	return fmt.Sprintf("DROP INDEX %s ON %s", quote(indexName(t.Name, i.Suffix)), schema.QuotedName(d, t.Schema, t.Name))
}

// Indexed implements schema.Dialect.
func (dialect) Indexed(ctx context.Context, db driver.DB, l *schema.Layout, i *schema.Index) (there, taken bool, err error) {
	all, err := indexesOf(ctx, db, l.Place(), l.Name)
	there = matchingIndex(all, &l.Table, i) != ""
	return there, !there && slices.ContainsFunc(all, func(x foundIndex) bool { return strings.EqualFold(x.name, indexName(l.Name, i.Suffix)) }), err
}

// Widen implements schema.Dialect.
func (d dialect) Widen(t *schema.Table, r schema.Role, c schema.Column) []string {
	as := ""
	filled := ""
	switch {
	case c.ReadOnly: // MODIFY would drop the generating expression
	case r == schema.RoleID && c.Kind == schema.KindInteger && c.Max < math.MaxInt32+1 && c.Max > 0:
		as = "BIGINT"
		filled = " AUTO_INCREMENT"
	case c.Kind == schema.KindTime && c.Digits < 6 && isTimestamp(c):
		as = "TIMESTAMP(6)"
		filled = " DEFAULT CURRENT_TIMESTAMP(6)"
	case c.Kind == schema.KindTime && c.Digits < 6:
		as = "DATETIME(6)"
		filled = " DEFAULT (UTC_TIMESTAMP(6))"
	case c.Default: // MODIFY would drop the default, which is unknown
	case r == schema.RolePayload && c.Kind == schema.KindBytes && c.Bytes < math.MaxInt32:
		as = "LONGBLOB"
	case r == schema.RolePayload && c.Kind == schema.KindText && c.Bytes < math.MaxInt32:
		as = "LONGTEXT" + charsetClause(c)
	case r == schema.RoleCause && c.Kind == schema.KindText && c.Bytes < math.MaxUint16:
		as = "TEXT" + charsetClause(c)
	case (r == schema.RoleGroup || r == schema.RoleKey || r == schema.RoleUnique) && c.Kind == schema.KindText && c.Length < 255 && len(c.Labels) == 0:
		as = "VARCHAR(255)" + charsetClause(c)
	}
	if as == "" {
		return nil
	}
	if c.NotNull {
		as += " NOT NULL"
	}
	if c.Default {
		as += filled
	}
	return []string{fmt.Sprintf("%sALTER TABLE %s MODIFY COLUMN %s %s", schema.Rewrites, schema.QuotedName(d, t.Schema, t.Name), quote(c.Name), as)}
}

// charsetClause returns the CHARACTER SET and COLLATE clauses of a column.
func charsetClause(c schema.Column) string {
	return " CHARACTER SET " + c.Charset + " COLLATE " + c.Collation
}

// EnsureColumn is AddColumn for a column that may exist.
func (d dialect) EnsureColumn(t *schema.Table, r schema.Role) []string {
	add := d.AddColumn(t, r)
	return append(either(columnExists(t, r), doNothing, add[0]), add[1:]...)
}

// RejectUnmarkedColumn fails if a column exists that no migration has marked. A prepared statement
// cannot raise an error, so it adds the column again, which reports "Duplicate column name".
func (d dialect) RejectUnmarkedColumn(t *schema.Table, r schema.Role) []string {
	unmarked := columnExists(t, r) + " AND NOT " + columnIsMarked(t, r)
	return either(unmarked, d.AddColumn(t, r)[0], doNothing)
}

// AddMarkedColumn adds a column with its mark, unless an earlier run has done so.
func (d dialect) AddMarkedColumn(t *schema.Table, r schema.Role) []string {
	add := d.AddColumn(t, r)
	marked := strings.TrimSuffix(add[0], instant) + " COMMENT " + literal(schemastep.ColumnMark) + instant
	return append(eitherLiteral(columnIsMarked(t, r), literal(doNothing), readableLiteral(marked)), add[1:]...)
}

// readableLiteral is like literal, but doubles quotes instead of encoding the text, so that a
// migration file can be reviewed.
func readableLiteral(text string) string {
	if !needsNoEscape(strings.ReplaceAll(text, "'", "")) {
		return literal(text)
	}
	return "'" + strings.ReplaceAll(text, "'", "''") + "'"
}

// RemoveColumn drops a column if it exists.
func (d dialect) RemoveColumn(t *schema.Table, r schema.Role) []string {
	drop := fmt.Sprintf("ALTER TABLE %s DROP COLUMN %s", schema.QuotedName(d, t.Schema, t.Name), quote(t.ColumnName(r)))
	return either(columnExists(t, r), drop, doNothing)
}

// EnsureIndex is AddIndex for an index that may exist.
func (d dialect) EnsureIndex(l *schema.Layout, i *schema.Index) (statements []string, alone bool) {
	add, _ := d.AddIndex(l, i)
	return either(indexExists(&l.Table, i), doNothing, add), false
}

// RemoveIndex is DropIndex for an index that may be missing.
func (d dialect) RemoveIndex(t *schema.Table, i *schema.Index) []string {
	return either(indexExists(t, i), d.DropIndex(t, i), doNothing)
}

// IndexName returns the quoted name of an index.
func (dialect) IndexName(t *schema.Table, i *schema.Index) string {
	return quote(indexName(t.Name, i.Suffix))
}

const doNothing = "DO 0"

// either returns statements that run one of two statements, depending on a condition. MySQL has no IF
// EXISTS or IF NOT EXISTS for columns and indexes.
func either(condition, then, otherwise string) []string {
	return eitherLiteral(condition, literal(then), literal(otherwise))
}

// eitherLiteral is like either, for statements that are already string literals.
func eitherLiteral(condition, then, otherwise string) []string {
	return []string{
		fmt.Sprintf("SET @settle_ddl = IF(%s, %s, %s)", condition, then, otherwise),
		"PREPARE settle_ddl FROM @settle_ddl", "EXECUTE settle_ddl", "DEALLOCATE PREPARE settle_ddl",
	}
}

// IfColumn implements migrate.ColumnsAlterer.
func (dialect) IfColumn(t *schema.Table, column string, exists bool, alter string) []string {
	condition := listed(t, "COLUMNS", "COLUMN_NAME = "+literal(column))
	if !exists {
		condition = "NOT " + condition
	}
	return eitherLiteral(condition, readableLiteral(alter), literal(doNothing))
}

func columnExists(t *schema.Table, r schema.Role) string {
	return listed(t, "COLUMNS", "COLUMN_NAME = "+literal(t.ColumnName(r)))
}

func columnIsMarked(t *schema.Table, r schema.Role) string {
	return listed(t, "COLUMNS", "COLUMN_NAME = "+literal(t.ColumnName(r))+" AND COLUMN_COMMENT = "+literal(schemastep.ColumnMark))
}

func indexExists(t *schema.Table, i *schema.Index) string {
	return listed(t, "STATISTICS", "INDEX_NAME = "+literal(indexName(t.Name, i.Suffix)))
}

// listed returns the condition that a view of information_schema has a matching row for the table.
func listed(t *schema.Table, view, match string) string {
	return fmt.Sprintf("EXISTS (SELECT 1 FROM %s AND %s)", catalogRows(t, view), match)
}

// catalogRows returns a view of information_schema with the WHERE clause that selects the table.
func catalogRows(t *schema.Table, view string) string {
	database := "DATABASE()"
	if t.Schema != "" {
		database = literal(t.Schema)
	}
	return fmt.Sprintf("information_schema.%s WHERE TABLE_SCHEMA = %s AND TABLE_NAME = %s", view, database, literal(t.Name))
}
