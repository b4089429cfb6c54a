package sqlite

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks for settings, triggers, foreign keys, unique indexes and constraints that can make
// claims or settlements fail.

// checker runs the start-up checks of one queue on one connection and collects their warnings. It
// lives for one call of Check.
type checker struct {
	d        dialect
	c        driver.Conn
	l        *schema.Layout
	source   string
	missing  []schema.Index // needed by claims
	warnings []error
}

func (k *checker) warn(format string, args ...any) {
	k.warnings = append(k.warnings, fmt.Errorf("%s: "+format, append([]any{k.source}, args...)...))
}

// eachRow runs a query. For each row, it scans into the given values and calls row.
func (k *checker) eachRow(ctx context.Context, into []any, row func(), query string, args ...any) error {
	rows, err := k.c.Query(ctx, query, args...)
	if err != nil {
		return err
	}
	for rows.Next() {
		if err := rows.Scan(into...); err != nil {
			return errors.Join(err, rows.Close())
		}
		row()
	}
	return errors.Join(rows.Err(), rows.Close())
}

// schema returns the name of the table's database.
func (k *checker) schema() string {
	if k.l.Schema == "" {
		return "main"
	}
	return k.l.Schema
}

// master returns the catalog table of that database.
func (k *checker) master() string { return quote(k.schema()) + ".sqlite_master" }

// checkDurability rejects a temporary table and a database without a journal. It warns of other
// settings that risk data or block readers.
func (k *checker) checkDurability(ctx context.Context) error {
	configError := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: k.source, Setting: setting, Reason: reason, Fix: fix}
	}
	found := 0
	file := ""
	err := k.eachRow(ctx, []any{&found}, func() {}, "SELECT count(*) FROM sqlite_temp_master WHERE type = 'table' AND name = ? COLLATE NOCASE", k.l.Name)
	switch {
	case err != nil:
		return err
	case found > 0 && (k.l.Schema == "" || strings.EqualFold(k.l.Schema, "temp")):
		return configError("Name", "the table is temporary, so other connections cannot see it", "recreate it without TEMPORARY")
	}
	if err := k.eachRow(ctx, []any{&file}, func() {}, "SELECT coalesce(file, '') FROM pragma_database_list WHERE name = ? COLLATE NOCASE", k.schema()); err != nil {
		return err
	}
	mode, err := queryString(ctx, k.c, "PRAGMA "+quote(k.schema())+".journal_mode")
	if err != nil {
		return err
	}
	switch mode = strings.ToLower(mode); {
	case file == "":
		k.warn("the database is in memory, so all messages are lost when the process exits; use a file")
	case mode == "off":
		return configError("journal_mode", "it is OFF, so transactions cannot roll back", "set PRAGMA journal_mode = WAL")
	case mode == "memory":
		k.warn("the journal mode is MEMORY, so a process crash can damage the database; set PRAGMA journal_mode = WAL")
	case mode != "wal":
		k.warn("the journal mode is %q, so readers and the writer block each other; set PRAGMA journal_mode = WAL", mode)
	}
	sync, err := queryString(ctx, k.c, "PRAGMA synchronous")
	if sync == "0" {
		k.warn("synchronous is OFF, so a power failure can damage the database; set PRAGMA synchronous = NORMAL")
	}
	return err
}

var (
	triggerEvent  = regexp.MustCompile(`(?is)\b(after\s+)?(delete|insert|update)(?:\s+of\s+([^;]+?))?\s+on\s`)
	replaceClause = regexp.MustCompile(`(?i)\bon\s+conflict\s+replace\b`)
)

// checkTriggers warns of each trigger that runs for the queue's changes, and of those that can
// discard its inserts. It reads only the event that a trigger is declared for.
func (k *checker) checkTriggers(ctx context.Context) error {
	var name, table, ddl string
	report := func() {
		named := fmt.Sprintf("%q of table %s", name, table)
		ours := strings.EqualFold(table, k.l.Name)
		if declared := triggerEvent.FindStringSubmatch(ddl); declared != nil {
			after := declared[1] != ""
			event := strings.ToLower(declared[2])
			columns := declared[3]
			switch {
			case ours && event == "insert":
				if !after && !k.l.Reroutes {
					k.warnings = append(k.warnings, k.l.Swallows(k.source, "trigger "+named+" may discard new rows"))
				}
				return
			case ours && event == "delete" && !k.l.Deletes(), !ours && event != "insert",
				columns != "" && !slices.ContainsFunc(k.l.Writes(), func(r schema.Role) bool { return mentions(columns, k.l.ColumnName(r)) }):
				return
			}
		}
		k.warnings = append(k.warnings, k.l.Triggered(k.source, named, "may reject, skip or undo a change"))
	}
	return k.eachRow(ctx, []any{&name, &table, &ddl}, report, "SELECT name, tbl_name, sql FROM "+k.master()+" WHERE type = 'trigger' AND tbl_name COLLATE NOCASE IN (?1, ?2) ORDER BY name", k.l.Name, k.l.DeadName())
}

// checkForeignKeys warns of foreign keys to rows that an ack deletes, directly or by cascade. It fails
// if the ack's connection does not enforce them, because no ON DELETE action would run.
func (k *checker) checkForeignKeys(ctx context.Context) error {
	if !k.l.Deletes() {
		return nil
	}
	enforced, err := queryString(ctx, k.c, "PRAGMA foreign_keys")
	if err != nil {
		return err
	}
	if k.l.Use.Transactional && k.d.path != "" { // the ack runs on the application's pool
		enforced = "0"
	}
	var table, column string
	var blockers []string
	err = k.eachRow(ctx, []any{&table, &column}, func() { blockers = append(blockers, fmt.Sprintf("column %q of table %q", column, table)) },
		`WITH RECURSIVE refers AS MATERIALIZED (SELECT m.name AS child, f."from" AS c, f."table" AS parent, f.on_delete AS does FROM `+k.master()+` AS m JOIN pragma_foreign_key_list(m.name, ?2) AS f WHERE m.type = 'table'),
			gone(name) AS (SELECT ?1 UNION SELECT lower(child) FROM refers JOIN gone ON parent = name COLLATE NOCASE WHERE does = 'CASCADE' AND ?3 <> '0')
		SELECT DISTINCT child, c FROM refers JOIN gone ON parent = name COLLATE NOCASE
		WHERE ?3 = '0' OR does IN ('NO ACTION', 'RESTRICT', 'SET DEFAULT') OR does = 'SET NULL' AND EXISTS (SELECT 1 FROM pragma_table_info(child, ?2) AS i WHERE i.name = c COLLATE NOCASE AND i."notnull")
		ORDER BY 1, 2`, k.l.Name, k.schema(), enforced)
	switch {
	case len(blockers) == 0:
	case enforced == "0":
		return &settle.ConfigError{
			Source: k.source, Setting: "foreign_keys",
			Reason: "an ack deletes its row on a connection that does not enforce foreign keys, which would leave dangling references in " + strings.Join(blockers, "; "),
			Fix:    "set a ProcessedAt column to keep the rows, or Wrap a pool whose DSN has _pragma=foreign_keys(1)",
		}
	default:
		k.warnings = append(k.warnings, k.l.Referred(k.source, blockers))
	}
	return err
}

// checkUniqueIndexes warns of indexes on which two dead letters can collide.
func (k *checker) checkUniqueIndexes(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		var name, column string
		var order []string
		of := make(map[string][]string)
		err := k.eachRow(ctx, []any{&name, &column}, func() {
			if of[name] == nil {
				order = append(order, name)
			}
			of[name] = append(of[name], column)
		}, `SELECT i.name, coalesce(c.name, '') FROM pragma_index_list(?1, ?2) AS i JOIN pragma_index_info(i.name, ?2) AS c WHERE i."unique" AND NOT i.partial ORDER BY i.seq, c.seqno`, table, k.schema())
		if err != nil {
			return err
		}
		for _, name := range order {
			k.warnings = append(k.warnings, k.l.Collides(k.source, name, of[name], table != k.l.Name)...)
		}
	}
	return nil
}

// checkConstraints evaluates the constraints of the table and of the dead-letter table.
func (k *checker) checkConstraints(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		ddl := ""
		if err := k.eachRow(ctx, []any{&ddl}, func() {}, "SELECT sql FROM "+k.master()+" WHERE type = 'table' AND name = ? COLLATE NOCASE", table); err != nil {
			return err
		}
		if clause := replaceClause.FindString(ddl); clause != "" {
			k.warn("table %q has a constraint with %s: a conflicting insert silently deletes the earlier message; remove the clause so that the insert is rejected", table, clause)
		}
		all := parseChecks(ddl)
		for i := range all {
			for _, name := range k.l.Names() {
				if mentions(all[i].Condition, name) {
					all[i].Columns = append(all[i].Columns, name)
				}
			}
		}
		weak, err := k.l.Meets(ctx, k.c, k.source, all, table != k.l.Name, len(k.missing) == 0)
		if err != nil {
			return err
		}
		k.warnings = append(k.warnings, weak...)
	}
	return nil
}

var checkWord = regexp.MustCompile(`(?i)^check\s*\(`)

// parseChecks returns the CHECK constraints in a CREATE TABLE statement. SQLite keeps the statement
// as its author wrote it.
func parseChecks(ddl string) []schema.Check {
	var all []schema.Check
	words := make([]string, 2) // the last two tokens
	for i := 0; i < len(ddl); {
		rest := ddl[i:]
		n := tokenLen(rest)
		word := rest[:n]
		if open := checkWord.FindString(rest); open != "" && n == len("check") {
			from := i + len(open) - 1
			to := from + parenLen(ddl[from:])
			c := schema.Check{Condition: ddl[from:to]}
			if strings.EqualFold(words[0], "constraint") {
				c.Name = strings.Trim(words[1], "\"`[]'")
			}
			all = append(all, c)
			i = to
			continue
		}
		if strings.TrimSpace(word) != "" {
			words = []string{words[1], word}
		}
		i += n
	}
	return all
}

// tokenLen returns the length of the word, quoted text, comment or single character at the start of
// s.
func tokenLen(s string) int {
	until := func(end string, from int) int {
		if i := strings.Index(s[from:], end); i >= 0 {
			return from + i + len(end)
		}
		return len(s)
	}
	switch {
	case s[0] == '\'' || s[0] == '"' || s[0] == '`':
		return until(s[:1], 1)
	case s[0] == '[':
		return until("]", 1)
	case strings.HasPrefix(s, "--"):
		return until("\n", 2)
	case strings.HasPrefix(s, "/*"):
		return until("*/", 2)
	}
	n := 0
	for n < len(s) && (s[n] == '_' || s[n] == '$' || s[n] >= 0x80 || s[n] >= '0' && s[n] <= '9' || s[n]|0x20 >= 'a' && s[n]|0x20 <= 'z') {
		n++
	}
	return max(n, 1)
}

// parenLen returns the length of the parenthesized text at the start of s.
func parenLen(s string) int {
	depth := 0
	for i := 0; i < len(s); {
		n := tokenLen(s[i:])
		switch s[i] {
		case '(':
			depth++
		case ')':
			depth--
		}
		i += n
		if depth == 0 {
			return i
		}
	}
	return len(s)
}

// mentions reports whether SQL text refers to a column.
func mentions(text, column string) bool {
	for i := 0; i < len(text); {
		n := tokenLen(text[i:])
		word := text[i : i+n]
		if word[0] != '\'' && strings.EqualFold(strings.Trim(word, "\"`[]"), column) {
			return true
		}
		i += n
	}
	return false
}
