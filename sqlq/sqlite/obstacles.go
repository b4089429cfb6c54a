package sqlite

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file looks for what stands in the way of claims and settlements: how the database keeps what is written, triggers,
// foreign keys to the table, unique indexes and conditions.

// look is what a check has seen so far.
type look struct {
	d      dialect
	c      engine.Conn
	l      *engine.Layout
	source string
	slow   []engine.Index // that are missing
	weak   []error
}

func (k *look) note(format string, args ...any) {
	k.weak = append(k.weak, fmt.Errorf("%s: "+format, append([]any{k.source}, args...)...))
}

// each runs a query, and scans its rows into the same values, one after the other.
func (k *look) each(ctx context.Context, into []any, row func(), query string, args ...any) error {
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

// schema is the name of the database that the table is in.
func (k *look) schema() string {
	if k.l.Schema == "" {
		return "main"
	}
	return k.l.Schema
}

// master is the table of what is in that database.
func (k *look) master() string { return quote(k.schema()) + ".sqlite_master" }

// kept looks at how the database keeps what is written to it.
func (k *look) kept(ctx context.Context) error {
	refuse := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: k.source, Setting: setting, Reason: reason, Fix: fix}
	}
	found, file := 0, ""
	err := k.each(ctx, []any{&found}, func() {}, "SELECT count(*) FROM sqlite_temp_master WHERE type = 'table' AND name = ? COLLATE NOCASE", k.l.Name)
	switch {
	case err != nil:
		return err
	case found > 0 && (k.l.Schema == "" || strings.EqualFold(k.l.Schema, "temp")):
		return refuse("Name", "the table is temporary, so other connections cannot see it", "recreate it without TEMPORARY")
	}
	if err := k.each(ctx, []any{&file}, func() {}, "SELECT coalesce(file, '') FROM pragma_database_list WHERE name = ? COLLATE NOCASE", k.schema()); err != nil {
		return err
	}
	mode, err := text(ctx, k.c, "PRAGMA "+quote(k.schema())+".journal_mode")
	if err != nil {
		return err
	}
	switch mode = strings.ToLower(mode); {
	case file == "":
		k.note("the database is in memory, so all messages are lost when the process exits; use a file")
	case mode == "off":
		return refuse("journal_mode", "it is OFF, so transactions cannot roll back", "set PRAGMA journal_mode = WAL")
	case mode == "memory":
		k.note("the journal mode is MEMORY, so a process crash can damage the database; set PRAGMA journal_mode = WAL")
	case mode != "wal":
		k.note("the journal mode is %q, so readers and the writer block each other; set PRAGMA journal_mode = WAL", mode)
	}
	sync, err := text(ctx, k.c, "PRAGMA synchronous")
	if sync == "0" {
		k.note("synchronous is OFF, so a power failure can damage the database; set PRAGMA synchronous = NORMAL")
	}
	return err
}

var (
	triggerEvent = regexp.MustCompile(`(?is)\b(after\s+)?(delete|insert|update)(?:\s+of\s+([^;]+?))?\s+on\s`)
	replaces     = regexp.MustCompile(`(?i)\bon\s+conflict\s+replace\b`)
)

// triggers warns of each trigger that runs for the queue's changes, and of those that can discard
// its inserts. It reads only the event that a trigger is declared for.
func (k *look) triggers(ctx context.Context) error {
	var name, table, made string
	tell := func() {
		named, ours := fmt.Sprintf("%q of table %s", name, table), strings.EqualFold(table, k.l.Name)
		if declared := triggerEvent.FindStringSubmatch(made); declared != nil {
			switch after, event, columns := declared[1] != "", strings.ToLower(declared[2]), declared[3]; {
			case ours && event == "insert":
				if !after && !k.l.Reroutes {
					k.weak = append(k.weak, k.l.Swallows(k.source, "trigger "+named+" may discard new rows"))
				}
				return
			case ours && event == "delete" && !k.l.Deletes(), !ours && event != "insert",
				columns != "" && !slices.ContainsFunc(k.l.Writes(), func(r engine.Role) bool { return mentions(columns, k.l.ColumnName(r)) }):
				return
			}
		}
		k.weak = append(k.weak, k.l.Triggered(k.source, named, "may reject, skip or undo a change"))
	}
	return k.each(ctx, []any{&name, &table, &made}, tell, "SELECT name, tbl_name, sql FROM "+k.master()+" WHERE type = 'trigger' AND tbl_name COLLATE NOCASE IN (?1, ?2) ORDER BY name", k.l.Name, k.l.DeadName())
}

// references tells who refers to rows that an ack deletes, or to others that go with them. If foreign keys are not enforced, nothing that is declared
// for the deletion happens.
func (k *look) references(ctx context.Context) error {
	if !k.l.Deletes() {
		return nil
	}
	enforced, err := text(ctx, k.c, "PRAGMA foreign_keys")
	if err != nil {
		return err
	}
	var table, column string
	var who []string
	err = k.each(ctx, []any{&table, &column}, func() { who = append(who, fmt.Sprintf("column %q of table %q", column, table)) },
		`WITH RECURSIVE refers AS MATERIALIZED (SELECT m.name AS child, f."from" AS c, f."table" AS parent, f.on_delete AS does FROM `+k.master()+` AS m JOIN pragma_foreign_key_list(m.name, ?2) AS f WHERE m.type = 'table'),
			gone(name) AS (SELECT ?1 UNION SELECT lower(child) FROM refers JOIN gone ON parent = name COLLATE NOCASE WHERE does = 'CASCADE' AND ?3 <> '0')
		SELECT DISTINCT child, c FROM refers JOIN gone ON parent = name COLLATE NOCASE
		WHERE ?3 = '0' OR does IN ('NO ACTION', 'RESTRICT', 'SET DEFAULT') OR does = 'SET NULL' AND EXISTS (SELECT 1 FROM pragma_table_info(child, ?2) AS i WHERE i.name = c COLLATE NOCASE AND i."notnull")
		ORDER BY 1, 2`, k.l.Name, k.schema(), enforced)
	switch {
	case len(who) == 0:
	case enforced == "0":
		k.note("foreign keys are not enforced on this connection, so deleting an acknowledged row leaves dangling references (%s) and ON DELETE does nothing; set a ProcessedAt column to keep the rows, or open the database yourself with PRAGMA foreign_keys = ON and use Wrap", strings.Join(who, "; "))
	default:
		k.weak = append(k.weak, k.l.Referred(k.source, who))
	}
	return err
}

// uniques tells of indexes that let a dead letter collide with another.
func (k *look) uniques(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		var name, column string
		var order []string
		of := make(map[string][]string)
		err := k.each(ctx, []any{&name, &column}, func() {
			if of[name] == nil {
				order = append(order, name)
			}
			of[name] = append(of[name], column)
		}, `SELECT i.name, coalesce(c.name, '') FROM pragma_index_list(?1, ?2) AS i JOIN pragma_index_info(i.name, ?2) AS c WHERE i."unique" AND NOT i.partial ORDER BY i.seq, c.seqno`, table, k.schema())
		if err != nil {
			return err
		}
		for _, name := range order {
			k.weak = append(k.weak, k.l.Collides(k.source, name, of[name], table != k.l.Name)...)
		}
	}
	return nil
}

// constraints looks at those of the table and of the dead one.
func (k *look) constraints(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		made := ""
		if err := k.each(ctx, []any{&made}, func() {}, "SELECT sql FROM "+k.master()+" WHERE type = 'table' AND name = ? COLLATE NOCASE", table); err != nil {
			return err
		}
		if clause := replaces.FindString(made); clause != "" {
			k.note("table %q has a constraint with %s: a conflicting insert silently deletes the earlier message; remove the clause so that the insert is rejected", table, clause)
		}
		all := checks(made)
		for i := range all {
			for _, name := range k.l.Names() {
				if mentions(all[i].Condition, name) {
					all[i].Columns = append(all[i].Columns, name)
				}
			}
		}
		weak, err := k.l.Meets(ctx, k.c, k.source, all, table != k.l.Name, len(k.slow) == 0)
		if err != nil {
			return err
		}
		k.weak = append(k.weak, weak...)
	}
	return nil
}

var checkWord = regexp.MustCompile(`(?i)^check\s*\(`)

// checks are the CHECKs in the statement that made a table, as somebody wrote it.
func checks(made string) []engine.Check {
	var all []engine.Check
	words := make([]string, 2) // the last ones
	for i := 0; i < len(made); {
		rest := made[i:]
		n := piece(rest)
		word := rest[:n]
		if open := checkWord.FindString(rest); open != "" && n == len("check") {
			from := i + len(open) - 1
			to := from + closing(made[from:])
			c := engine.Check{Condition: made[from:to]}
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

// piece is how long the word, the quoted text, the comment or the single character is that s begins with.
func piece(s string) int {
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

// closing is how long the text in parentheses is that s begins with.
func closing(s string) int {
	depth := 0
	for i := 0; i < len(s); {
		n := piece(s[i:])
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

// mentions reports whether a text of SQL names a column.
func mentions(text, column string) bool {
	for i := 0; i < len(text); {
		n := piece(text[i:])
		word := text[i : i+n]
		if word[0] != '\'' && strings.EqualFold(strings.Trim(word, "\"`[]"), column) {
			return true
		}
		i += n
	}
	return false
}
