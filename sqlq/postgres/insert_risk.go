package postgres

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// insertRiskSQL reports whether table $1 can reject a row whose values fit their columns. That is
// possible unless it is a plain table with none of these:
//   - a server encoding that lacks characters;
//   - row-level security, a rule, a trigger (including a foreign key) or a constraint;
//   - a generated column, a required column that is not in $2, or a custom type or default;
//   - an index on expressions or unusual types, or a unique index without a column in $3.
const insertRiskSQL = `
	SELECT current_setting('server_encoding') NOT IN ('UTF8', 'SQL_ASCII') OR c.relkind <> 'r' OR c.relispartition OR c.relrowsecurity
		OR EXISTS (SELECT 1 FROM pg_rewrite AS r WHERE r.ev_class = c.oid AND r.ev_type = '3')
		OR EXISTS (SELECT 1 FROM pg_trigger AS t WHERE t.tgrelid = c.oid AND t.tgtype & 4 <> 0 AND t.tgenabled <> 'D')
		OR EXISTS (SELECT 1 FROM pg_constraint AS k WHERE k.conrelid = c.oid AND k.contype IN ('c', 'x'))
		OR EXISTS (SELECT 1 FROM pg_attribute AS a JOIN pg_type AS y ON y.oid = a.atttypid LEFT JOIN pg_attrdef AS d ON d.adrelid = c.oid AND d.adnum = a.attnum
			WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND (a.attgenerated <> '' OR y.typtype NOT IN ('b', 'e')
				OR a.attnotnull AND d.oid IS NULL AND a.attidentity = '' AND a.attname <> ALL ($2::text[])
				OR pg_get_expr(d.adbin, c.oid) ~ '\w\(' AND pg_get_expr(d.adbin, c.oid) !~ '^(nextval\(''[^'']*''::regclass\)|(now|statement_timestamp|clock_timestamp|gen_random_uuid|uuidv7)\(\))$'))
		OR EXISTS (SELECT 1 FROM pg_index AS i WHERE i.indrelid = c.oid AND (i.indexprs IS NOT NULL
			OR pg_get_expr(i.indpred, c.oid) !~ '^\(\w+ IS (NOT )?NULL\)$'
			OR i.indisunique AND NOT EXISTS (SELECT 1 FROM pg_attribute AS a WHERE a.attrelid = c.oid AND a.attnum = ANY (i.indkey) AND a.attname = ANY ($3::text[]))
			OR EXISTS (SELECT 1 FROM pg_attribute AS a JOIN pg_type AS y ON y.oid = a.atttypid
				WHERE a.attrelid = c.oid AND a.attnum = ANY (i.indkey) AND y.typcategory NOT IN ('S', 'N', 'D', 'B', 'E') AND y.typname <> 'uuid')))
	FROM pg_class AS c WHERE c.oid = to_regclass($1::text)`

// Fragility implements schema.Dialect. Any error aborts a PostgreSQL transaction, so the result
// depends only on whether an insert can fail. It runs before the first publish, and therefore also
// rejects a client encoding that would corrupt messages.
func (dialect) Fragility(ctx context.Context, db driver.Execer, l *schema.Layout) (schema.Fragility, error) {
	if err := checkEncoding(ctx, db); err != nil {
		return schema.Fragile, err
	}
	names := func(roles ...schema.Role) array { // other drivers cannot send a slice
		return array{rows: &schema.SetRows{Len: len(roles), Value: func(i, _ int) any { return l.ColumnName(roles[i]) }}}
	}
	filled := names(schema.RoleID, schema.RoleGroup, schema.RoleAttempt, schema.RolePriority, schema.RoleRetryAfter, schema.RolePayload, schema.RoleHeaders, schema.RoleKey, schema.RoleCause)
	// A unique index on the id is harmless: an id is new unless the message supplies it.
	rows, err := db.Query(ctx, insertRiskSQL, l.Ref(), filled, names(schema.RoleID, schema.RoleUnique))
	if err != nil {
		return schema.Fragile, err
	}
	may := true
	if rows.Next() {
		err = rows.Scan(&may)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || may {
		return schema.Fragile, err
	}
	return schema.Brittle, nil
}

// ackRiskSQL returns 1 if table $1 can reject the UPDATE or DELETE of a row: it has partitions,
// children, row-level security, a rule or a trigger (including a foreign key to it).
const ackRiskSQL = `
	SELECT count(*) FROM pg_class AS c WHERE c.oid = to_regclass($1::text) AND (c.relkind <> 'r' OR c.relispartition OR c.relhassubclass OR c.relrowsecurity OR c.relhasrules
		OR EXISTS (SELECT 1 FROM pg_trigger AS t WHERE t.tgrelid = c.oid AND t.tgtype & (8 | 16) <> 0 AND t.tgenabled <> 'D'))`

// RefusesAcks implements schema.Server.
func (d dialect) RefusesAcks(ctx context.Context, db driver.Execer, l *schema.Layout) (bool, error) {
	n, err := queryCount(ctx, db, ackRiskSQL, l.Ref())
	if err != nil || n > 0 || !l.Has(schema.RoleProcessedAt) {
		return n > 0, err
	}
	// An ack that sets ProcessedAt writes a new row version, which is checked like an insert.
	f, err := d.Fragility(ctx, db, l)
	return f == schema.Fragile, err
}
