package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file tells a row that a trigger or rule has stored elsewhere from one that it has discarded. The
// INSERT reports neither. The text of a trigger shows whether it can store rows, and the transaction's
// statistics show whether it did.

// rerouters returns a query for the text of each trigger and rule that can replace an INSERT into the
// table with another write.
func rerouters(l *engine.Layout) string {
	return fmt.Sprintf(`SELECT p.prosrc AS body FROM pg_trigger AS t JOIN pg_proc AS p ON p.oid = t.tgfoid
			WHERE t.tgrelid = to_regclass(%s) AND t.tgtype & 7 = 7 AND t.tgenabled <> 'D' AND p.prosrc ~* %s AND p.prosrc ~* %s
		UNION ALL SELECT pg_get_ruledef(r.oid) FROM pg_rewrite AS r
			WHERE r.ev_class = to_regclass(%[1]s) AND r.ev_type = '3' AND r.is_instead AND pg_get_ruledef(r.oid) !~* 'do instead nothing'`,
		literal(l.Ref()), literal(`\mreturn\s+null\M`), literal(`\m(insert\s+into|merge\s+into|update\s[^;]+\sset|execute|perform|call)\s`))
}

// Missing implements engine.Dialect.
func (dialect) Missing(l *engine.Layout) string {
	return fmt.Sprintf("SELECT 1 WHERE %s AND NOT EXISTS (%s)", childless(literal(l.Ref())), rerouters(l))
}

// rerouteCounter returns the query of [engine.SetRules].ChildInserts. It is empty if the table reroutes
// no rows, or if the statistics would miss them: they are turned off, or the rows go to another server.
func rerouteCounter(ctx context.Context, db engine.Execer, l *engine.Layout) (string, error) {
	table := literal(l.Ref())
	relatives := family("to_regclass(" + table + ")")
	text := fmt.Sprintf(`WITH rerouters AS (%s),
			words AS (SELECT regexp_split_to_table(lower(body), %s) AS word FROM rerouters),
			named AS (SELECT relkind FROM pg_class WHERE relkind IN ('r', 'p', 'f') AND oid <> ALL (%s) AND lower(relname) IN (SELECT word FROM words))
		SELECT NOT %s, EXISTS (SELECT FROM rerouters), EXISTS (SELECT FROM named),
			current_setting('track_counts')::bool AND NOT EXISTS (SELECT FROM named WHERE relkind = 'f') AND NOT EXISTS (SELECT FROM words WHERE word LIKE 'dblink%%')`,
		rerouters(l), literal(`\W+`), relatives, childless(table))
	rows, err := db.Query(ctx, text)
	if err != nil {
		return "", err
	}
	var children, reroutes, namesOthers, counted bool
	if rows.Next() {
		err = rows.Scan(&children, &reroutes, &namesOthers, &counted)
	}
	if err := errors.Join(err, rows.Err(), rows.Close()); err != nil {
		return "", err
	}
	const counter = "SELECT CAST(sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)) AS bigint) FROM "
	switch {
	case !counted:
	case children && !namesOthers:
		return counter + "unnest(" + relatives + ") AS oid", nil
	case reroutes:
		return counter + "pg_class WHERE relkind = 'r'", nil
	}
	return "", nil
}
