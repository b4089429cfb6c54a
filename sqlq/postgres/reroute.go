package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file tells a row that a trigger or rule has stored elsewhere from one that it has discarded. The
// INSERT reports neither. The text of a trigger shows whether it can store rows, and the transaction's
// statistics show whether it did.

// rerouters returns a query for the text of each trigger and rule that can replace an INSERT into the
// table with another write.
func rerouters(l *schema.Layout) string {
	return fmt.Sprintf(`SELECT p.prosrc AS body FROM pg_trigger AS t JOIN pg_proc AS p ON p.oid = t.tgfoid
			WHERE t.tgrelid = to_regclass(%s) AND t.tgtype & 7 = 7 AND t.tgenabled <> 'D' AND p.prosrc ~* %s AND p.prosrc ~* %s
		UNION ALL SELECT pg_get_ruledef(r.oid) FROM pg_rewrite AS r
			WHERE r.ev_class = to_regclass(%[1]s) AND r.ev_type = '3' AND r.is_instead AND pg_get_ruledef(r.oid) !~* 'do instead nothing'`,
		literal(l.Ref()), literal(`\mreturn\s+null\M`), literal(`\m(insert\s+into|merge\s+into|update\s[^;]+\sset|execute|perform|call)\s`))
}

// Missing implements schema.Dialect.
func (dialect) Missing(l *schema.Layout) string {
	return fmt.Sprintf("SELECT 1 WHERE (%s OR %s) AND NOT EXISTS (%s)", childless(literal(l.Ref())), keepsRows(l), rerouters(l))
}

// Patterns for the text of a trigger.
const (
	// writeTarget captures the table of an INSERT, MERGE or UPDATE.
	writeTarget = `\m(?:into|update)\s+(?:[\w"]+\.)?"?(\w+)`
	// silentHandler matches an exception handler that neither stores the row nor raises an error.
	silentHandler = `\mexception\s+(when\s.*;\s*)?when\s[^;]+\sthen\s+((raise\s+(debug|log|info|notice|warning)|perform)\s[^;]*;\s*)*(return\s+null|null|end)\M`
)

// routes describes where the triggers and rules of a table may store its rows.
type routes struct {
	children  bool   // the table has inheritance children
	reroutes  bool   // a trigger or rule can replace an INSERT with another write
	countable bool   // statistics are on, and the rows stay on this server
	indirect  bool   // rows may reach tables that the text does not name
	rollsBack bool   // an exception handler may undo a write and discard the row
	named     string // an array of the names of the other tables that the text names
	audited   string // an array of the names of the tables that only other triggers and rules write
}

// readRoutes reads the routes of a table from the text of its triggers and rules.
func readRoutes(ctx context.Context, db driver.Execer, l *schema.Layout) (routes, error) {
	table := "to_regclass(" + literal(l.Ref()) + ")"
	text := fmt.Sprintf(`WITH rerouters AS (%[1]s),
			words AS (SELECT regexp_split_to_table(lower(body), %[2]s) AS word FROM rerouters
				UNION SELECT lower((regexp_matches(body, '"([^"]+)"', 'g'))[1]) FROM rerouters),
			named AS (SELECT oid, relname, relkind, relnamespace, relhasrules FROM pg_class
				WHERE relkind IN ('r', 'p', 'f', 'v') AND oid <> ALL (%[3]s) AND lower(relname) IN (SELECT word FROM words)),
			others AS (SELECT p.prosrc AS body FROM pg_trigger AS t JOIN pg_proc AS p ON p.oid = t.tgfoid WHERE t.tgrelid = %[4]s AND t.tgtype & 4 <> 0
				UNION ALL SELECT pg_get_ruledef(oid) FROM pg_rewrite WHERE ev_class = %[4]s AND ev_type = '3')
		SELECT NOT %[5]s,
			EXISTS (SELECT FROM rerouters),
			current_setting('track_counts')::bool AND NOT EXISTS (SELECT FROM named WHERE relkind = 'f') AND NOT EXISTS (SELECT FROM words WHERE word LIKE 'dblink%%'),
			EXISTS (SELECT FROM words WHERE word IN ('execute', 'perform', 'call')) OR EXISTS (SELECT FROM named AS n
				WHERE (pg_table_is_visible(n.oid) OR n.relnamespace IN (SELECT oid FROM pg_namespace WHERE lower(nspname) IN (SELECT word FROM words)))
					AND (n.relhasrules OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = n.oid AND tgtype & 7 = 7))),
			EXISTS (SELECT FROM rerouters WHERE regexp_replace(body, '--.*', '', 'gn') ~* %[6]s),
			ARRAY(SELECT DISTINCT relname FROM named)::text,
			ARRAY(SELECT (regexp_matches(lower(body), %[7]s, 'g'))[1] FROM others
				EXCEPT SELECT word FROM words EXCEPT SELECT relname::text COLLATE "default" FROM pg_class WHERE oid = ANY (%[3]s))::text`,
		rerouters(l), literal(`\W+`), family(table), table, childless(literal(l.Ref())), literal(silentHandler), literal(writeTarget))
	var r routes
	rows, err := db.Query(ctx, text)
	if err != nil {
		return r, err
	}
	if rows.Next() {
		err = rows.Scan(&r.children, &r.reroutes, &r.countable, &r.indirect, &r.rollsBack, &r.named, &r.audited)
	}
	return r, errors.Join(err, rows.Err(), rows.Close())
}

// destinations returns an array of the oids of the tables that may receive the rows of table.
func (r routes) destinations(table string) string {
	byName := func(names string) string {
		return family("unnest(ARRAY(SELECT oid FROM pg_class WHERE relname = ANY (CAST(" + literal(names) + " AS name[]))))")
	}
	namesOthers := r.named != "{}"
	switch {
	case r.children && !namesOthers:
		return family(table)
	case namesOthers && !r.indirect:
		return family(table) + " || " + byName(r.named)
	}
	return "ARRAY(SELECT oid FROM pg_class WHERE relkind = 'r' AND oid <> ALL (" + byName(r.audited) + "))"
}

// countReroutes sets ChildInserts and ChildLocks in rules. It leaves them empty if the table reroutes no
// rows, or if the statistics would miss them.
func countReroutes(ctx context.Context, db driver.Execer, l *schema.Layout, rules *schema.SetRules) error {
	r, err := readRoutes(ctx, db, l)
	if err != nil {
		return err
	}
	if !r.countable || !r.children && !r.reroutes {
		return nil
	}
	table := "to_regclass(" + literal(l.Ref()) + ")"
	tables := r.destinations(table)
	rules.ChildInserts = "SELECT CAST(sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)) AS bigint) FROM unnest(" + tables + ") AS oid"
	if r.rollsBack {
		rules.ChildLocks = fmt.Sprintf("SELECT count(*) FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock' AND relation <> %s AND relation = ANY (%s)", table, tables)
	}
	return nil
}
