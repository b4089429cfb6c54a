package postgres

import (
	"context"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file reads the indexes, constraints, triggers and privileges that involve a column.

// indexesOnSQL counts the indexes of table $1 that depend on all the columns in $2.
const indexesOnSQL = `
	SELECT count(*) FROM pg_index AS i WHERE i.indrelid = to_regclass($1::text) AND $2::text[] <@ ARRAY(
		SELECT a.attname::text FROM pg_depend AS d JOIN pg_attribute AS a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
		WHERE d.classid = 'pg_class'::regclass AND d.objid = i.indexrelid)`

// HasIndexOn reports whether one index involves all the columns.
func (dialect) HasIndexOn(ctx context.Context, ex driver.Execer, l *schema.Layout, columns ...string) (bool, error) {
	names := array{rows: &schema.SetRows{Len: len(columns), Value: func(i, _ int) any { return columns[i] }}}
	n, err := queryCount(ctx, ex, indexesOnSQL, l.Ref(), names)
	return n > 0, err
}

// purgeIndexSQL counts the indexes of table $1 with the name $2 that hold the rows in which column $3 is set.
const purgeIndexSQL = `
	SELECT count(*) FROM pg_index AS i JOIN pg_class AS x ON x.oid = i.indexrelid
	WHERE i.indrelid = to_regclass($1::text) AND x.relname = $2::text::name
		AND pg_get_expr(i.indpred, i.indrelid) = format('(%I IS NOT NULL)', $3::text)`

// HasPurgeIndex reports whether the table has the index that CreateTable adds for the column.
func (dialect) HasPurgeIndex(ctx context.Context, ex driver.Execer, l *schema.Layout, column string) (bool, error) {
	n, err := queryCount(ctx, ex, purgeIndexSQL, l.Ref(), indexName(l.Name, "processed"), column)
	return n > 0, err
}

// restrictedSQL returns 1 if an update of column $2 of table $1 may be rejected.
const restrictedSQL = `
	SELECT count(*) FROM pg_attribute AS a WHERE a.attrelid = to_regclass($1::text) AND a.attname = $2::text AND (
		NOT has_column_privilege(a.attrelid, a.attnum, 'UPDATE')
		OR EXISTS (SELECT FROM pg_constraint AS c WHERE c.conrelid = a.attrelid AND c.contype = 'c' AND a.attnum = ANY (c.conkey))
		OR EXISTS (SELECT FROM pg_constraint AS c WHERE c.contypid = a.atttypid AND c.contype = 'c')
		OR EXISTS (SELECT FROM pg_trigger AS t JOIN pg_proc AS p ON p.oid = t.tgfoid
			WHERE t.tgrelid = a.attrelid AND t.tgtype & 16 <> 0 AND t.tgenabled <> 'D' AND p.prosrc ILIKE '%raise%'
				AND strpos(pg_get_triggerdef(t.oid) || lower(p.prosrc), $2::text) > 0))`

// RestrictsUpdate reports whether the server may reject an update of the column.
func (dialect) RestrictsUpdate(ctx context.Context, ex driver.Execer, l *schema.Layout, column string) (bool, error) {
	n, err := queryCount(ctx, ex, restrictedSQL, l.Ref(), column)
	return n > 0, err
}
