package postgres

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// This file alters a table that is in use. Adding a column with a constant default rewrites no
// rows, but it waits for open transactions on the table and blocks new ones meanwhile. Indexes are
// built concurrently.

// AddColumn implements schema.Dialect. CreatedAt gets its default in a second step, so that
// existing rows keep NULL instead of the time of the migration.
func (d dialect) AddColumn(t *schema.Table, r schema.Role) []string {
	as := schema.DefinitionOf(definitions, r)
	if r != schema.RoleCreatedAt {
		return []string{t.AddColumnSQL(d, r, as)}
	}
	kind, filled, _ := strings.Cut(as, " DEFAULT ")
	return []string{fmt.Sprintf("%s, ALTER COLUMN %s SET DEFAULT %s", t.AddColumnSQL(d, r, kind), quote(t.ColumnName(r)), filled)}
}

// AddIndex implements schema.Dialect. A partitioned table does not support CONCURRENTLY, and its
// unique indexes must include the partition key.
func (dialect) AddIndex(l *schema.Layout, i *schema.Index) (text string, alone bool) {
	if l.Column(schema.RoleID).Parted {
		if i.Unique {
			return "", false
		}
		return createIndex(&l.Table, i, nullsOrder(l)), false
	}
	return strings.Replace(createIndex(&l.Table, i, nullsOrder(l)), " IF NOT EXISTS", " CONCURRENTLY", 1), true
}

// DropIndex implements schema.Dialect.
func (dialect) DropIndex(t *schema.Table, i *schema.Index) string {
	return "DROP INDEX CONCURRENTLY " + qualifiedIndex(t, i)
}

// Indexed implements schema.Dialect.
func (dialect) Indexed(ctx context.Context, db driver.DB, l *schema.Layout, i *schema.Index) (there, taken bool, err error) {
	if there, err = hasIndex(ctx, sharedQueries{db}, l, i); there || err != nil {
		return there, false, err
	}
	err = queryRow(ctx, db, "SELECT EXISTS ("+selectIndex(&l.Table, i)+")").Scan(&taken)
	return false, taken, err
}

// Widen implements schema.Dialect. A change to text does not rewrite the table.
func (dialect) Widen(t *schema.Table, r schema.Role, c schema.Column) []string {
	kind, _, _ := strings.Cut(schema.DefinitionOf(definitions, r), " ")
	note := schema.Rewrites
	switch {
	case kind == "bigint" && (c.Type == "integer" || c.Type == "smallint"):
	case kind == "text" && c.Kind == schema.KindText && c.Length > 0:
		note = ""
	case kind == "timestamptz" && c.Kind == schema.KindTime && c.Digits < 6:
		kind = c.Type
	default:
		return nil
	}
	return []string{fmt.Sprintf("%sALTER TABLE %s ALTER COLUMN %s TYPE %s", note, schema.QuotedName(dialect{}, t.Schema, t.Name), quote(c.Name), kind)}
}

// EnsureColumn is AddColumn with IF NOT EXISTS.
func (d dialect) EnsureColumn(t *schema.Table, r schema.Role) []string {
	add := "ALTER TABLE " + schema.QuotedName(d, t.Schema, t.Name) + " ADD COLUMN "
	return []string{strings.Replace(d.AddColumn(t, r)[0], add, add+"IF NOT EXISTS ", 1)}
}

// RejectUnmarkedColumn fails if a column exists that no migration has marked.
func (d dialect) RejectUnmarkedColumn(t *schema.Table, r schema.Role) []string {
	message := fmt.Sprintf("column %s already exists in table %s, and this migration did not add it: rename the column if it is your application's, or record the migration as applied if Diff returns nothing",
		quote(t.ColumnName(r)), schema.QuotedName(d, t.Schema, t.Name))
	unmarked := columnExists(t, r, "IS DISTINCT FROM")
	return []string{doIf(unmarked, "RAISE duplicate_column USING MESSAGE = "+literal(message))}
}

// AddMarkedColumn adds a column with its mark, unless an earlier run has done so.
func (d dialect) AddMarkedColumn(t *schema.Table, r schema.Role) []string {
	mark := fmt.Sprintf("COMMENT ON COLUMN %s.%s IS %s", schema.QuotedName(d, t.Schema, t.Name), quote(t.ColumnName(r)), literal(schemastep.ColumnMark))
	marked := columnExists(t, r, "=")
	return []string{doIf("NOT "+marked, d.AddColumn(t, r)[0]+"; "+mark)}
}

// columnExists returns the condition that a column exists, and that comparing its comment to the mark
// with the operator is true.
func columnExists(t *schema.Table, r schema.Role, operator string) string {
	table := schema.QuotedName(dialect{}, t.Schema, t.Name)
	return fmt.Sprintf("EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(%s) AND attname = %s AND col_description(attrelid, attnum) %s %s)",
		literal(table), literal(t.ColumnName(r)), operator, literal(schemastep.ColumnMark))
}

// RemoveColumn drops a column if it exists.
func (d dialect) RemoveColumn(t *schema.Table, r schema.Role) []string {
	return []string{fmt.Sprintf("ALTER TABLE %s DROP COLUMN IF EXISTS %s", schema.QuotedName(d, t.Schema, t.Name), quote(t.ColumnName(r)))}
}

// EnsureIndex is AddIndex with IF NOT EXISTS.
func (dialect) EnsureIndex(l *schema.Layout, i *schema.Index) (statements []string, alone bool) {
	return []string{strings.Replace(createIndex(&l.Table, i, ""), " IF NOT EXISTS", " CONCURRENTLY IF NOT EXISTS", 1)}, true
}

// RemoveIndex is DropIndex with IF EXISTS.
func (dialect) RemoveIndex(t *schema.Table, i *schema.Index) []string {
	return []string{"DROP INDEX CONCURRENTLY IF EXISTS " + qualifiedIndex(t, i)}
}

// IndexName returns the quoted name of an index.
func (dialect) IndexName(t *schema.Table, i *schema.Index) string {
	return quote(indexName(t.Name, i.Suffix))
}

func qualifiedIndex(t *schema.Table, i *schema.Index) string {
	return schema.QuotedName(dialect{}, t.Schema, indexName(t.Name, i.Suffix))
}

// DropInvalidIndex drops the index if an interrupted build has left it invalid. Like a new column,
// that locks the table briefly.
func (dialect) DropInvalidIndex(t *schema.Table, i *schema.Index) string {
	return ifInvalid(t, i, "DROP INDEX "+qualifiedIndex(t, i))
}

// maxBlockingRebuild is the size in bytes up to which a table may be locked to rebuild an index.
const maxBlockingRebuild = 32 << 20

// VerifyIndex rebuilds an invalid index of a small table. For a large table it fails, because a
// transaction cannot rebuild an index online.
func (d dialect) VerifyIndex(t *schema.Table, i *schema.Index) string {
	table := schema.QuotedName(d, t.Schema, t.Name)
	index := qualifiedIndex(t, i)
	message := fmt.Sprintf("index %s is invalid because its build was interrupted: run REINDEX INDEX CONCURRENTLY %[1]s and repeat this migration", index)
	return ifInvalid(t, i, fmt.Sprintf("IF pg_relation_size(%s) > %d THEN RAISE USING MESSAGE = %s; END IF; REINDEX INDEX %s",
		literal(table), maxBlockingRebuild, literal(message), index))
}

// ifInvalid returns a statement that runs PL/pgSQL code if an index of the table is invalid.
func ifInvalid(t *schema.Table, i *schema.Index, code string) string {
	return doIf("EXISTS ("+selectIndex(t, i)+" AND NOT indisvalid)", code)
}

// selectIndex returns a query that has a row if the index exists and belongs to the table.
func selectIndex(t *schema.Table, i *schema.Index) string {
	table := schema.QuotedName(dialect{}, t.Schema, t.Name)
	return fmt.Sprintf("SELECT FROM pg_index WHERE indexrelid = to_regclass(%s) AND indrelid = to_regclass(%s)",
		literal(qualifiedIndex(t, i)), literal(table))
}

// doIf returns a statement that runs PL/pgSQL code if a condition is true.
func doIf(condition, code string) string {
	return do(fmt.Sprintf("IF %s THEN %s; END IF", condition, code))
}

// do returns a statement that runs PL/pgSQL code. Its semicolons are escaped, because the
// multi-statement mode of golang-migrate splits a file at each one.
func do(code string) string {
	block := "BEGIN " + code + "; END"
	return "DO E'" + strings.NewReplacer(`\`, `\\`, "'", "''", ";", `\073`).Replace(block) + "'"
}

// CompressQuickly selects lz4, with which storing 20 kB takes a seventh of the time that pglz needs. PostgreSQL 13
// cannot parse that statement, and some builds lack the method. The statement tries it, because
// pg_settings may be hidden.
func (d dialect) CompressQuickly(t *schema.Table, column string) string {
	alter := fmt.Sprintf("ALTER TABLE %s ALTER COLUMN %s SET COMPRESSION lz4", schema.QuotedName(d, t.Schema, t.Name), quote(column))
	return do("BEGIN EXECUTE " + literal(alter) + "; EXCEPTION WHEN syntax_error OR feature_not_supported THEN NULL; END")
}

// TuneForRecord sets the fill factor that Create gives a table with the job record. It applies to new
// pages, and blocks no one.
func (d dialect) TuneForRecord(t *schema.Table) (up, down string) {
	const set = "ALTER TABLE %s SET (fillfactor = %d)"
	name := schema.QuotedName(d, t.Schema, t.Name)
	return fmt.Sprintf(set, name, recordFill), fmt.Sprintf(set, name, queueFill)
}

// IfColumn implements migrate.ColumnsAlterer.
func (d dialect) IfColumn(t *schema.Table, column string, exists bool, alter string) []string {
	condition := fmt.Sprintf("EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(%s) AND attname = %s)",
		literal(schema.QuotedName(d, t.Schema, t.Name)), literal(column))
	if !exists {
		condition = "NOT " + condition
	}
	return []string{doIf(condition, alter)}
}
