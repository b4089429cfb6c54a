package postgres

import (
	"context"
	"errors"

	"github.com/settlemq/settle/sqlq/engine"
)

// fragile finds in a plain table what may refuse a row whose values fit their columns: an encoding that lacks characters, a row security, a rule, a trigger (a foreign key is one as well), a
// constraint, a column that is computed, or that nobody fills, or whose type or default value is the user's own, and an index that is unique or over more than
// plain values.
const fragile = `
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

// Fragility implements engine.Dialect: whatever fails aborts the transaction, so that it matters whether anything can.
// It is asked before the first message is published, so that it also refuses sessions that would damage it.
func (dialect) Fragility(ctx context.Context, db engine.Execer, l *engine.Layout) (engine.Fragility, error) {
	if err := damages(ctx, db); err != nil {
		return engine.Fragile, err
	}
	names := func(roles ...engine.Role) array { // not a slice, which other drivers cannot send
		return array{rows: &engine.SetRows{Len: len(roles), Value: func(i, _ int) any { return l.Columns()[roles[i]] }}}
	}
	filled := names(engine.RoleID, engine.RoleGroup, engine.RoleAttempt, engine.RolePriority, engine.RoleRetryAfter, engine.RolePayload, engine.RoleHeaders, engine.RoleKey, engine.RoleCause)
	rows, err := db.Query(ctx, fragile, l.Ref(), filled, names(engine.RoleID, engine.RoleUnique)) // an id is new, unless the message brings it
	if err != nil {
		return engine.Fragile, err
	}
	may := true
	if rows.Next() {
		err = rows.Scan(&may)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || may {
		return engine.Fragile, err
	}
	return engine.Brittle, nil
}

// guards finds in a table what may refuse that one of its rows is deleted or updated: other tables that have its rows, a row security, a rule, a trigger (a foreign key
// to it is one as well).
const guards = `
	SELECT count(*) FROM pg_class AS c WHERE c.oid = to_regclass($1::text) AND (c.relkind <> 'r' OR c.relispartition OR c.relhassubclass OR c.relrowsecurity OR c.relhasrules
		OR EXISTS (SELECT 1 FROM pg_trigger AS t WHERE t.tgrelid = c.oid AND t.tgtype & (8 | 16) <> 0 AND t.tgenabled <> 'D'))`

// RefusesAcks implements engine.Server.
func (d dialect) RefusesAcks(ctx context.Context, db engine.Execer, l *engine.Layout) (bool, error) {
	n, err := count(ctx, db, guards, l.Ref())
	if err != nil || n > 0 || !l.Has(engine.RoleProcessedAt) {
		return n > 0, err
	}
	f, err := d.Fragility(ctx, db, l) // an ack writes the row anew, so that all is looked at that is for an insert
	return f == engine.Fragile, err
}
