package mysql

import (
	"context"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks whether a constraint rejects the rows that a consumer writes. The server evaluates
// each CHECK condition over sample values, without touching a table.

// checkGroup rejects a group that its column would alter, or that a foreign key would reject.
func (k *checker) checkGroup(ctx context.Context) error {
	if err := k.l.Grouped(ctx, sharedQueries{k.c}, k.source); err != nil || !k.l.Has(schema.RoleGroup) {
		return err
	}
	var schemaName, table, column string
	var parents [][2]string
	err := k.eachRow(ctx, []any{&schemaName, &table, &column}, func() { parents = append(parents, [2]string{quote(schemaName) + "." + quote(table), quote(column)}) },
		`SELECT REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE
		WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND COLUMN_NAME = ? AND REFERENCED_TABLE_NAME IS NOT NULL`, databaseOf(k.l), k.l.Name, k.l.Group)
	for _, p := range parents {
		if err == nil {
			err = k.l.Named(ctx, sharedQueries{k.c}, k.source, p[0], p[1])
		}
	}
	return err
}

// checkConstraints evaluates the CHECK constraints of the table and of the dead-letter table.
func (k *checker) checkConstraints(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		if table == "" {
			continue
		}
		text, err := showCreateTable(ctx, sharedQueries{k.c}, k.l.Place(), table)
		if err != nil {
			if denied(err) {
				continue
			}
			return err
		}
		weak, err := k.l.Meets(ctx, sharedQueries{k.c}, k.source, parseChecks(text), table != k.l.Name, k.l.Index.Claim != "")
		if err != nil {
			return err
		}
		k.warnings = append(k.warnings, weak...)
	}
	return nil
}

// parseChecks returns the enforced CHECK constraints in the output of SHOW CREATE TABLE.
func parseChecks(declared string) []schema.Check {
	var all []schema.Check
	column := ""
	name := ""
	for i := 0; i < len(declared); {
		switch rest := declared[i:]; {
		case rest[0] == '\'':
			i += quotedLen(rest, '\'')
		case rest[0] == '`':
			word, n := leadingName(rest)
			switch before := declared[:i]; {
			case strings.HasSuffix(before, "CONSTRAINT "):
				name = word
			case strings.HasSuffix(before, "\n  "):
				column = word
				name = word // MariaDB names a column's constraint after the column
			}
			i += n
		case strings.HasPrefix(rest, " CHECK ("):
			from := i + len(" CHECK ")
			to := from + parenLen(declared[from:])
			if !strings.HasPrefix(declared[to:], " /*!80016 NOT ENFORCED") {
				all = append(all, schema.Check{Name: name, Condition: declared[from:to], Columns: columnsIn(declared[from:to])})
			}
			name = column
			i = to
		default:
			i++
		}
	}
	return all
}

// leadingName returns the backquoted name at the start of s, and its length in s.
func leadingName(s string) (name string, n int) {
	for n = quotedLen(s, '`'); n < len(s) && s[n] == '`'; {
		n += quotedLen(s[n:], '`')
	}
	return strings.ReplaceAll(s[1:n-1], "``", "`"), n
}

// parenLen returns the length of the parenthesized text at the start of s.
func parenLen(s string) int {
	depth := 0
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\'', '`':
			i += quotedLen(s[i:], s[i]) - 1
		case '(':
			depth++
		case ')':
			if depth--; depth == 0 {
				return i + 1
			}
		}
	}
	return len(s)
}

// columnsIn returns the columns that a condition refers to.
func columnsIn(condition string) []string {
	var all []string
	for i := 0; i < len(condition); {
		switch condition[i] {
		case '\'':
			i += quotedLen(condition[i:], '\'')
		case '`':
			name, n := leadingName(condition[i:])
			all = append(all, name)
			i += n
		default:
			i++
		}
	}
	return all
}
