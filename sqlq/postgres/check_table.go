package postgres

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/replay"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks for properties of the table that can block claims and settlements: its
// persistence, privileges, rules, triggers, foreign keys, unique indexes and publications.

// Unsafe implements schema.Dialect.
func (d dialect) Unsafe(ctx context.Context, db driver.Execer, schemaName, table string) (reason, fix string, refused bool, err error) {
	ref := schema.QuotedName(d, schemaName, table)
	rows, err := db.Query(ctx, `SELECT CASE WHEN EXISTS (SELECT FROM pg_partition_tree(c.oid) AS p JOIN pg_class AS x ON x.oid = p.relid WHERE x.relpersistence = 'u')
		THEN 'u' ELSE relpersistence::text END FROM pg_class AS c WHERE oid = to_regclass($1::text)`, ref)
	if err != nil {
		return "", "", false, err
	}
	kind := ""
	if rows.Next() {
		err = rows.Scan(&kind)
	}
	closed := rows.Close()
	if err == nil {
		err = closed
	}
	switch kind {
	case "u":
		return fmt.Sprintf("table %s is UNLOGGED, so a server crash empties it", ref), fmt.Sprintf("run: ALTER TABLE %s SET LOGGED", ref), false, err
	case "t":
		return fmt.Sprintf("table %s is temporary, so other connections cannot see it", ref), "recreate it without TEMPORARY", true, err
	}
	return "", "", false, err
}

// persistence rejects a temporary queue or dead-letter table, and warns of an unlogged one.
func (k *checker) persistence(ctx context.Context) error {
	tables := []string{k.l.Name}
	if dead := k.l.DeadName(); dead != "" {
		tables = append(tables, dead)
	}
	for _, table := range tables {
		reason, fix, refused, err := dialect{}.Unsafe(ctx, k.queries, k.l.Schema, table)
		switch {
		case err != nil:
			return err
		case refused:
			return k.configError("Name", reason, fix)
		case reason != "":
			k.warn("%s; %s", reason, fix)
		}
	}
	return nil
}

// connExecer adapts a pgx connection to driver.Execer.
type connExecer struct{ *pgx.Conn }

func (n connExecer) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	return affected(n.Conn.Exec(ctx, sql, args...))
}

func (n connExecer) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	return rowsOf(n.Conn.Query(ctx, sql, args...))
}

// Pipelines implements driver.Pipeliner.
func (connExecer) Pipelines() {}

func (n connExecer) Batch(ctx context.Context, steps []driver.Step) error {
	return pipeline(ctx, n.Conn, steps)
}

// privileges returns an error if the user lacks a privilege that the consumer needs. Without a
// table-level grant, each column that is read or written needs its own.
func (k *checker) privileges(ctx context.Context) error {
	type need struct{ table, privilege, column string }
	var needs []need
	l := k.l
	for _, r := range schema.Roles() {
		if l.Has(r) && r != schema.RoleCause {
			needs = append(needs, need{l.Ref(), "SELECT", l.ColumnName(r)})
		}
	}
	for _, r := range l.Writes() {
		needs = append(needs, need{l.Ref(), "UPDATE", l.ColumnName(r)})
	}
	if len(l.Writes()) == 0 { // locking a row needs UPDATE too
		needs = append(needs, need{l.Ref(), "UPDATE", ""})
	}
	if l.Deletes() {
		needs = append(needs, need{l.Ref(), "DELETE", ""})
	}
	if dead, columns := l.Dead(); dead != "" {
		for _, c := range columns {
			needs = append(needs, need{dead, "INSERT", c.Name})
			if c.Name == l.ID && renumbers(c) {
				needs = append(needs, need{dead, "SELECT", c.Name})
			}
		}
	}
	tables := make([]string, len(needs))
	privileges := make([]string, len(needs))
	columns := make([]string, len(needs))
	for i, n := range needs {
		tables[i] = n.table
		privileges[i] = n.privilege
		columns[i] = n.column
	}
	missing, err := queryAll[string](ctx, k.queries, `SELECT p || CASE WHEN by_column THEN ' (' || string_agg(quote_ident(c), ', ') || ')' ELSE '' END || ' on ' || t
		FROM (SELECT t, p, c, CASE WHEN p = 'DELETE' THEN false ELSE has_any_column_privilege(t, p) END AS by_column FROM unnest($1::text[], $2::text[], $3::text[]) AS n(t, p, c)
			WHERE NOT has_table_privilege(t, p)) AS m
		WHERE CASE WHEN p = 'DELETE' OR NOT by_column THEN true WHEN c = '' THEN false ELSE NOT has_column_privilege(t, c, p) END
		GROUP BY t, p, by_column ORDER BY t DESC, p DESC`, tables, privileges, columns)
	if err == nil && len(missing) > 0 {
		return k.configError(hook.SettingDatabase, "the user lacks "+strings.Join(missing, ", "), "grant it")
	}
	return err
}

// rules rejects DO INSTEAD rules that affect settlements. It warns of DO ALSO rules, and of rules
// that affect publishing.
func (k *checker) rules(ctx context.Context) error {
	type rule struct {
		Name, Table, Event string
		Instead, Publishes bool
	}
	found, err := queryAll[rule](ctx, k.queries, `SELECT r.rulename::text, c.oid::regclass::text, CASE r.ev_type WHEN '2' THEN 'UPDATE' WHEN '3' THEN 'INSERT' ELSE 'DELETE' END, r.is_instead,
			r.ev_type = '3' AND c.oid = to_regclass($1::text)
		FROM pg_rewrite AS r JOIN pg_class AS c ON c.oid = r.ev_class
		WHERE r.ev_enabled IN ('O', 'A') AND (c.oid = to_regclass($1::text) AND (r.ev_type = '2' OR r.ev_type = '4' AND $3 OR r.ev_type = '3' AND (r.is_instead AND `+childless("$1::text")+` OR NOT r.is_instead AND $4))
			OR c.oid = to_regclass($2::text) AND r.ev_type = '3')`,
		k.l.Ref(), k.deadTable(), k.l.Deletes(), k.l.Has(schema.RoleUnique))
	if err != nil {
		return err
	}
	for _, r := range found {
		what := fmt.Sprintf("rule %q ON %s of table %s", r.Name, r.Event, r.Table)
		if r.Publishes && !r.Instead {
			k.warn("%s is a DO ALSO rule, so messages with a unique key are rejected; use a trigger instead", what)
			continue
		}
		if r.Publishes {
			if !k.l.Reroutes {
				k.warnings = append(k.warnings, k.l.Swallows(k.source, what+" is a DO INSTEAD rule"))
			}
			continue
		}
		if r.Instead {
			fix := "drop the rule"
			if r.Event == "DELETE" {
				fix += ", or set a ProcessedAt column so that acknowledged rows are not deleted"
			}
			return k.configError("Name", what+" is a DO INSTEAD rule, so messages cannot be settled", fix)
		}
		k.warn("%s is a DO ALSO rule, which PostgreSQL does not allow in batched settlements; use a trigger instead", what)
	}
	return nil
}

// triggers warns of each trigger that runs for the queue's changes, and of those that can discard
// its inserts.
func (k *checker) triggers(ctx context.Context) error {
	type trigger struct {
		Name, Table, Function string
		Settles, Discards     bool
	}
	found, err := queryAll[trigger](ctx, k.queries, `SELECT tgname::text, tgrelid::regclass::text, tgfoid::regproc::text,
			CASE WHEN own THEN tgtype & 16 <> 0 OR tgtype & 8 <> 0 AND $3 ELSE tgtype & 4 <> 0 END, own AND tgtype & 7 = 7 AND `+childless("$1::text")+`
		FROM pg_trigger, LATERAL (SELECT tgrelid = to_regclass($1::text) AS own) AS o
		WHERE NOT tgisinternal AND tgenabled IN ('O', 'A') AND tgrelid IN (to_regclass($1::text), to_regclass($2::text))
		ORDER BY tgname`, k.l.Ref(), k.deadTable(), k.l.Deletes())
	for _, t := range found {
		named := fmt.Sprintf("%q of table %s (function %s)", t.Name, t.Table, t.Function)
		if t.Settles {
			k.warnings = append(k.warnings, k.l.Triggered(k.source, named, "may reject, skip or undo a change"))
		}
		if t.Discards && !k.l.Reroutes {
			k.warnings = append(k.warnings, k.l.Swallows(k.source, "trigger "+named+" may discard new rows"))
		}
	}
	return err
}

// enforced is the condition that constraint c is enforced. Before PostgreSQL 18, all are.
const enforced = "coalesce((to_jsonb(c) ->> 'conenforced')::bool, true)"

// foreignKeys warns of foreign keys that can block an ack's DELETE, directly or through a cascade.
func (k *checker) foreignKeys(ctx context.Context) error {
	if !k.l.Deletes() {
		return nil
	}
	who, err := queryAll[string](ctx, k.queries, `WITH RECURSIVE refers AS (SELECT * FROM pg_constraint AS c WHERE contype = 'f' AND conparentid = 0 AND `+enforced+`),
			gone AS (SELECT to_regclass($1::text)::oid AS rel UNION SELECT conrelid FROM refers JOIN gone ON confrelid = rel WHERE confdeltype = 'c')
		SELECT format('foreign key %I of table %s', conname, conrelid::regclass) FROM refers JOIN gone ON confrelid = rel
		WHERE confdeltype IN ('a', 'r', 'd') OR confdeltype = 'n' AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = conrelid AND attnum = ANY (conkey) AND attnotnull)
		ORDER BY 1`, k.l.Ref())
	if err == nil && len(who) > 0 {
		k.warnings = append(k.warnings, k.l.Referred(k.source, who))
	}
	return err
}

// uniqueIndexes warns of unique indexes on which two dead letters can collide. A partial index is
// assumed to exclude dead letters.
func (k *checker) uniqueIndexes(ctx context.Context) error {
	type index struct {
		Name    string
		Columns []string
		Dead    bool
	}
	found, err := queryAll[index](ctx, k.queries, `SELECT i.indexrelid::regclass::text, (SELECT array_agg(coalesce(a.attname::text, '()') ORDER BY k.n) FROM unnest(i.indkey) WITH ORDINALITY AS k(attnum, n)
			LEFT JOIN pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = k.attnum WHERE k.n <= i.indnkeyatts), i.indrelid IS NOT DISTINCT FROM to_regclass($2::text)
		FROM pg_index AS i WHERE i.indisunique AND i.indpred IS NULL AND i.indrelid IN (to_regclass($1::text), to_regclass($2::text)) ORDER BY 1`, k.l.Ref(), k.deadTable())
	for _, i := range found {
		k.warnings = append(k.warnings, k.l.Collides(k.source, i.Name, i.Columns, i.Dead)...)
	}
	return err
}

// replicaIdentity rejects a table that is in a publication but has no usable replica identity. The
// server then rejects every UPDATE and DELETE, even under EXPLAIN.
func (k *checker) replicaIdentity(ctx context.Context) error {
	column := k.l.Q(append(k.l.Writes(), schema.RoleID)[0])
	plans := []string{fmt.Sprintf("EXPLAIN UPDATE %s SET %s = %s WHERE false", k.l.Ref(), column, column)}
	if k.l.Deletes() {
		plans = append(plans, fmt.Sprintf("EXPLAIN DELETE FROM %s WHERE false", k.l.Ref()))
	}
	for _, plan := range plans {
		err := replay.Check(ctx, plan, func() error {
			_, err := k.c.Exec(ctx, plan)
			return err
		})
		var answer *pgconn.PgError
		if !errors.As(err, &answer) {
			if err != nil {
				return err
			}
			continue
		}
		// 55000: no replica identity. 42P10: the publication needs columns that the identity lacks.
		if answer.Code == "55000" || answer.Code == "42P10" {
			return &settle.ConfigError{
				Source: k.source, Setting: "Name", Reason: fmt.Sprintf("the table is in a publication, and the server rejects changes to it: %s (%s)", answer.Message, firstDetail(answer.Detail, answer.Hint)),
				Fix: fmt.Sprintf("add a primary key that the publication includes, or run: ALTER TABLE %s REPLICA IDENTITY FULL", k.l.Ref()), Err: err,
			}
		}
	}
	return nil
}

func firstDetail(all ...string) string {
	for _, s := range all {
		if s != "" {
			return s
		}
	}
	return "no detail"
}
