package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the SQL for unique keys.

// onKey returns the ON CONFLICT target for the unique key. It matches both a full index and a
// partial one that omits NULL keys.
func onKey(l *schema.Layout) string {
	return fmt.Sprintf("ON CONFLICT (%s) WHERE %s IS NOT NULL", strings.Join(l.KeyColumns(), ", "), l.Q(schema.RoleUnique))
}

// insertSuppressed is the error text for a key that would be held although its message was not
// stored. The statement raises it by casting the text to a number.
const insertSuppressed = "a trigger, rule or policy that discards inserts"

// Once implements schema.Dialect in one statement. It looks for the key first, because ON CONFLICT
// waits for a transaction that is deleting the row, and a handler's transaction can be long. It
// does not see a row that was committed after the statement began.
func (dialect) Once(l *schema.Layout, row, hold *schema.Insertion) []string {
	return keyedInsert(l, row, hold, false)
}

// OnceReturning is Once with the row id as a second column.
func (dialect) OnceReturning(l *schema.Layout, row, hold *schema.Insertion) []string {
	return keyedInsert(l, row, hold, true)
}

// RowReturning inserts a row and returns its id.
func (dialect) RowReturning(l *schema.Layout, row *schema.Insertion) []string {
	return []string{fmt.Sprintf("%s RETURNING %d, %s", row.Row(), schema.OnceDone, l.Out(schema.RoleID, ""))}
}

// ReturnsID reports that RETURNING works for an id of any type.
func (dialect) ReturnsID(schema.Column) bool { return true }

func keyedInsert(l *schema.Layout, row, hold *schema.Insertion, withID bool) []string {
	field := "1"
	id := ""
	newID := ""
	noID := ""
	if withID {
		field = l.Out(schema.RoleID, "") + " AS settle_id"
		id = ", settle_id"
		newID = ", (SELECT settle_id FROM settle_new)"
		noID = ", NULL"
	}
	if hold == nil {
		return []string{fmt.Sprintf("WITH settle_there AS MATERIALIZED (SELECT %s, %[7]s AS settle_result FROM %[2]s AS t WHERE %s), settle_new AS (%s %s DO NOTHING RETURNING %[1]s) "+
			"SELECT %[6]d%[8]s FROM settle_new UNION ALL SELECT settle_result%[8]s FROM settle_there",
			field, l.Ref(), l.HasKey(":group"), row.Select("WHERE NOT EXISTS (SELECT 1 FROM settle_there)"), onKey(l), schema.OnceDone, l.KeyResult(), id)}
	}
	into := *hold
	into.Into += " AS t"
	until := l.Q(schema.RoleRetryAfter)
	over := fmt.Sprintf("t.%s <= %s", until, nowIn(l.Column(schema.RoleRetryAfter)))
	renew := until + " = excluded." + until
	if hold.Owner != "" {
		renew += ", " + hold.Owner + " = excluded." + hold.Owner
	}
	return []string{fmt.Sprintf("WITH settle_held AS (%s %s DO UPDATE SET %s WHERE %s RETURNING 1), settle_new AS (%s RETURNING %s) "+
		"SELECT CASE WHEN EXISTS (SELECT 1 FROM settle_new) THEN %d ELSE CAST('%s: ' || (SELECT count(*) FROM settle_new) AS bigint) END%s FROM settle_held "+
		"UNION ALL SELECT %d%s FROM %s AS t WHERE %s AND NOT %s",
		into.Row(), onKey(l), renew, over, row.Select("FROM settle_held"), field, schema.OnceDone, insertSuppressed, newID,
		schema.OnceThere, noID, l.Ref(), l.HasKey(":hold_group"), over)}
}

// OnceWaiting inserts a row whose key is held only while it waits. ON CONFLICT locks the existing
// row even if it does not update it, and sees a row that is newer than the statement.
func (dialect) OnceWaiting(l *schema.Layout, row *schema.Insertion, waits func(string) string, replace string) []string {
	key := l.Q(schema.RoleUnique)
	id := l.Out(schema.RoleID, "t")
	hasKey := l.HasKey(":group")
	into := *row
	into.Into += " AS t"
	existing := fmt.Sprintf("SELECT %d, %s FROM %s AS t WHERE %s", schema.OnceThere, id, l.Ref(), hasKey)
	if replace != "" {
		existing = fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s RETURNING %d, %s", l.Ref(), replace, hasKey, schema.OnceThere, id)
	}
	return []string{
		fmt.Sprintf("%s %s DO UPDATE SET %s = %s WHERE NOT %s RETURNING CASE WHEN %s THEN %d END, CASE WHEN %[6]s THEN %[8]s END",
			into.Row(), onKey(l), key, l.In(schema.RoleUnique, ":superseded"), waits("t."), hasKey, schema.OnceDone, id),
		existing,
		fmt.Sprintf("%s RETURNING %d, %s", row.Select(fmt.Sprintf("WHERE NOT EXISTS (SELECT 1 FROM %s AS t WHERE %s)", l.Ref(), hasKey)), schema.OnceDone, l.Out(schema.RoleID, "")),
	}
}

// KeyGuards returns the statements around Once. A row lock needs the UPDATE privilege, which a role
// that only publishes may lack. The role may differ in each transaction. At READ COMMITTED, the
// insert reads current rows and needs no Pin.
func (dialect) KeyGuards(l *schema.Layout, waiting string) schema.KeyGuards {
	const probe = "SELECT set_config('lock_timeout', '100ms', true)"
	return schema.KeyGuards{
		Peek: fmt.Sprintf("SELECT 0, CASE WHEN current_setting('transaction_isolation') IN ('repeatable read', 'serializable') "+
			"AND has_any_column_privilege(to_regclass(%s), 'UPDATE') THEN 1 ELSE 0 END", literal(l.Ref())),
		Pin:   fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s FOR SHARE SKIP LOCKED", l.Ref(), waiting),
		Probe: probe, ProbeHold: probe,
	}
}

// KeepsApart implements schema.Dialect.
func (dialect) KeepsApart(ctx context.Context, db driver.Execer, l *schema.Layout) (kept bool, err error) {
	rows, err := db.Query(ctx, `SELECT EXISTS (SELECT 1 FROM pg_index AS i WHERE i.indrelid = to_regclass($1::text) AND i.indisunique AND i.indisvalid AND i.indimmediate AND i.indexprs IS NULL
		AND (i.indpred IS NULL OR pg_get_expr(i.indpred, i.indrelid) = '(' || quote_ident($2::text) || ' IS NOT NULL)')
		AND (SELECT array_agg(a.attname::text ORDER BY a.attname::text) FROM pg_attribute AS a WHERE a.attrelid = i.indrelid AND a.attnum = ANY (i.indkey[0:i.indnkeyatts - 1]))
			= (SELECT array_agg(c ORDER BY c) FROM unnest(ARRAY[nullif($3::text, ''), $2::text]) AS c WHERE c IS NOT NULL))`, l.Ref(), l.Unique, l.Group)
	if err != nil {
		return false, err
	}
	if rows.Next() {
		err = rows.Scan(&kept)
	}
	return kept, errors.Join(err, rows.Err(), rows.Close())
}

// Keyless implements schema.Dialect. The server rejects ON CONFLICT if the table has an enabled
// INSERT rule, or any UPDATE rule even if it is disabled.
func (dialect) Keyless(ctx context.Context, db driver.Execer, l *schema.Layout) (reason string, err error) {
	rows, err := db.Query(ctx, `SELECT rulename::text, CASE ev_type WHEN '2' THEN 'UPDATE' ELSE 'INSERT' END FROM pg_rewrite
		WHERE ev_class = to_regclass($1::text) AND (ev_type = '2' OR ev_type = '3' AND ev_enabled IN ('O', 'A')) ORDER BY 1 LIMIT 1`, l.Ref())
	if err != nil {
		return "", err
	}
	if rows.Next() {
		var rule, event string
		err = rows.Scan(&rule, &event)
		reason = fmt.Sprintf("PostgreSQL does not support ON CONFLICT in a table with rule %q ON %s; use a trigger instead", rule, event)
	}
	return reason, errors.Join(err, rows.Err(), rows.Close())
}

// Expire implements schema.Dialect.
func (dialect) Expire(l *schema.Layout) string {
	return fmt.Sprintf("DELETE FROM %s WHERE %s = ANY(ARRAY(SELECT t.%s FROM %s AS t WHERE t.%s = %s AND t.%s IS NOT NULL AND t.%s <= %s LIMIT %s%s))",
		l.Ref(), l.Q(schema.RoleID), l.Q(schema.RoleID), l.Ref(), l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":hold_group"), l.Q(schema.RoleUnique),
		l.Q(schema.RoleRetryAfter), nowIn(l.Column(schema.RoleRetryAfter)), cast(":limit", "bigint"), claimLock)
}
