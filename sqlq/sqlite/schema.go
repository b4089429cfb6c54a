package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Create puts the payload column last, because SQLite reads a row from its start and a claim needs
// the short columns. A text payload is stored as text, so that SQL can inspect it, and any other as a
// blob.
func (d dialect) Create(t *schema.Table) []string {
	all := []string{t.CreateSQL(d, definitions)}
	for _, i := range t.Indexes() {
		all = append(all, createIndex(t, &i))
	}
	if i := t.KeyIndex(); i != nil {
		all = append(all, createIndex(t, i))
	}
	return all
}

// definitions are the columns of the recommended tables. SQLite cannot add a column with a computed
// default to existing rows, so created_at has none and the publisher fills it in.
var definitions = []schema.Definition{
	{Role: schema.RoleID, As: "INTEGER PRIMARY KEY AUTOINCREMENT"},
	{Role: schema.RoleGroup, As: "TEXT NOT NULL"},
	{Role: schema.RoleAttempt, As: "INTEGER NOT NULL DEFAULT 1"},
	{Role: schema.RolePriority, As: "INTEGER NOT NULL DEFAULT 0"},
	{Role: schema.RoleSnoozes, As: "INTEGER NOT NULL DEFAULT 0"},
	{Role: schema.RoleRetryAfter, As: "INTEGER NOT NULL DEFAULT (CAST(unixepoch('subsec') * 1000000 AS INTEGER))"},
	{Role: schema.RoleLockedUntil, As: "INTEGER"},
	{Role: schema.RoleProcessedAt, As: "INTEGER"},
	{Role: schema.RoleCreatedAt, As: "INTEGER"},
	{Role: schema.RoleExpiresAt, As: "INTEGER"},
	{Role: schema.RoleKey, As: "TEXT"},
	{Role: schema.RoleUnique, As: "TEXT"},
	{Role: schema.RoleHeaders, As: "TEXT"},
	{Role: schema.RoleCause, As: "TEXT"},
	{Role: schema.RoleFinalState, As: "TEXT"},
	{Role: schema.RoleHistory, As: "TEXT"},
	{Role: schema.RoleResult, As: "TEXT"},
	{Role: schema.RoleProgress, As: "TEXT"},
	{Role: schema.RoleSteps, As: "TEXT"},
	{Role: schema.RoleBatch, As: "TEXT"},
	{Role: schema.RolePayload, As: "TEXT NOT NULL"},
}

// createIndex returns the statement that creates an index in the schema of its table.
func createIndex(t *schema.Table, i *schema.Index) string {
	return i.SQL(indexName(t, i), quote(t.Name), func(r schema.Role) string { return quoteIndexColumn(t.ColumnName(r)) })
}

func indexName(t *schema.Table, i *schema.Index) string {
	return schema.QuotedName(dialect{}, t.Schema, t.Name+"_"+i.Suffix)
}

// quoteIndexColumn quotes a column name for CREATE INDEX. In double quotes, SQLite would read an
// unknown column as a string literal and index that.
func quoteIndexColumn(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }

// Home implements schema.Dialect. Naming the main database keeps statements from a temporary table
// of the same name.
func (dialect) Home(ctx context.Context, db driver.Execer, table string) (string, error) {
	there, err := returnsRow(ctx, db, "SELECT 1 FROM main.sqlite_master WHERE type IN ('table', 'view') AND name = ?1 COLLATE NOCASE", table)
	if !there {
		return "", err
	}
	return "main", err
}

// IndexNameTaken reports whether something other than an index of t has the name of i.
func (dialect) IndexNameTaken(ctx context.Context, ex driver.Execer, t *schema.Table, i *schema.Index) (bool, error) {
	return returnsRow(ctx, ex, "SELECT 1 FROM "+quote(cmp.Or(t.Schema, "main"))+".sqlite_master WHERE type <> 'trigger' "+
		"AND name = ?1 COLLATE NOCASE AND tbl_name <> ?2 COLLATE NOCASE", t.Name+"_"+i.Suffix, t.Name)
}

// CreateIndex returns the statement of Create for one index.
func (dialect) CreateIndex(t *schema.Table, i *schema.Index) string { return createIndex(t, i) }

// Header returns the text of a header.
func (dialect) Header(_ schema.Column, ref, name string) string {
	return fmt.Sprintf("CASE WHEN json_valid(CAST(%s AS TEXT)) THEN json_extract(CAST(%[1]s AS TEXT), %s) END", ref, literal(`$."`+name+`"`))
}

// returnsRow reports whether a query returns a row.
func returnsRow(ctx context.Context, ex driver.Execer, query string, args ...any) (bool, error) {
	rows, err := ex.Query(ctx, query, args...)
	if err != nil {
		return false, err
	}
	found := rows.Next()
	return found, errors.Join(rows.Err(), rows.Close())
}

// Found implements schema.Dialect.
func (d dialect) Found(ctx context.Context, db driver.Execer, schemaName, table string) ([]schema.Column, error) {
	var in any
	if schemaName != "" {
		in = schemaName
	}
	unique, err := d.uniqueColumns(ctx, db, in, table)
	if err != nil {
		return nil, err
	}
	rows, err := db.Query(ctx, `SELECT name, type, "notnull", dflt_value IS NOT NULL, pk, hidden FROM pragma_table_xinfo(?1, ?2)`, table, in)
	if err != nil {
		return nil, err
	}
	var all []schema.Column
	keys := 0
	key := -1
	for rows.Next() {
		var c schema.Column
		var pk, hidden int
		if err := rows.Scan(&c.Name, &c.Type, &c.NotNull, &c.Default, &pk, &hidden); err != nil {
			_ = rows.Close()
			return nil, err
		}
		c.ReadOnly = hidden > 1
		c.Kind = kindOf(c.Type)
		c.Unique = unique[c.Name]
		if pk > 0 {
			keys++
			key = len(all)
		}
		all = append(all, c)
	}
	if err := rows.Err(); err != nil {
		_ = rows.Close()
		return nil, err
	}
	if keys == 1 {
		all[key].Unique = true
		if strings.EqualFold(all[key].Type, "INTEGER") { // an alias of the rowid
			all[key].NotNull = true
			all[key].Default = true
		}
	}
	return all, rows.Close()
}

// kindOf guesses the kind of a column from its declared type. SQLite can store any value in any
// column.
func kindOf(declared string) schema.Kind {
	switch t := strings.ToLower(declared); {
	case strings.Contains(t, "int"):
		return schema.KindInteger
	case strings.Contains(t, "blob"), strings.Contains(t, "binary"):
		return schema.KindBytes
	case t == "uuid":
		return schema.KindUUID
	}
	return schema.KindOther
}

// uniqueColumns returns the columns that have a single-column unique index.
func (dialect) uniqueColumns(ctx context.Context, db driver.Execer, schema any, table string) (map[string]bool, error) {
	rows, err := db.Query(ctx, `SELECT min(c.name) FROM pragma_index_list(?1, ?2) AS i JOIN pragma_index_info(i.name, ?2) AS c
		WHERE i."unique" AND NOT i.partial GROUP BY i.name HAVING count(*) = 1`, table, schema)
	if err != nil {
		return nil, err
	}
	all := make(map[string]bool)
	for rows.Next() {
		var name *string
		if err := rows.Scan(&name); err != nil {
			_ = rows.Close()
			return nil, err
		}
		if name != nil {
			all[*name] = true
		}
	}
	if err := rows.Err(); err != nil {
		_ = rows.Close()
		return nil, err
	}
	return all, rows.Close()
}

// TablesQuery implements schema.Dialect.
func (dialect) TablesQuery() string {
	return `SELECT name FROM pragma_table_list WHERE schema = COALESCE(NULLIF(?1, ''), 'main')`
}
