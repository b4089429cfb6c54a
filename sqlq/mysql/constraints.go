package mysql

import (
	"context"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file finds out whether a CHECK refuses rows as a session leaves them. The server itself computes the conditions, over
// values that no table has.

// groups refuses a group that the column does not keep.
func (k *look) groups(ctx context.Context) error {
	if err := k.l.Grouped(ctx, k.c, k.source); err != nil || !k.l.Has(engine.RoleGroup) {
		return err
	}
	var schema, table, column string
	var parents [][2]string
	err := k.each(ctx, []any{&schema, &table, &column}, func() { parents = append(parents, [2]string{quote(schema) + "." + quote(table), quote(column)}) },
		`SELECT REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME, REFERENCED_COLUMN_NAME FROM information_schema.KEY_COLUMN_USAGE
		WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND COLUMN_NAME = ? AND REFERENCED_TABLE_NAME IS NOT NULL`, k.schema(), k.l.Name, k.l.Group)
	for _, p := range parents {
		if err == nil {
			err = k.l.Named(ctx, k.c, k.source, p[0], p[1])
		}
	}
	return err
}

// constraints looks at those of the table and of the dead one.
func (k *look) constraints(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		if table == "" {
			continue
		}
		text, err := declaration(ctx, k.c, k.l.Place(), table)
		if err != nil {
			if denied(err) {
				continue
			}
			return err
		}
		weak, err := k.l.Meets(ctx, k.c, k.source, checks(text), table != k.l.Name, k.l.Index.Claim != "")
		if err != nil {
			return err
		}
		k.weak = append(k.weak, weak...)
	}
	return nil
}

// checks are the CHECKs in the statement that makes a table.
func checks(declared string) []engine.Check {
	var all []engine.Check
	column, name := "", ""
	for i := 0; i < len(declared); {
		switch rest := declared[i:]; {
		case rest[0] == '\'':
			i += quoted(rest, '\'')
		case rest[0] == '`':
			word, n := nameAt(rest)
			switch before := declared[:i]; {
			case strings.HasSuffix(before, "CONSTRAINT "):
				name = word
			case strings.HasSuffix(before, "\n  "):
				column, name = word, word // MariaDB's of a column have its name
			}
			i += n
		case strings.HasPrefix(rest, " CHECK ("):
			from := i + len(" CHECK ")
			to := from + closing(declared[from:])
			if !strings.HasPrefix(declared[to:], " /*!80016 NOT ENFORCED") {
				all = append(all, engine.Check{Name: name, Condition: declared[from:to], Columns: mentioned(declared[from:to])})
			}
			name, i = column, to
		default:
			i++
		}
	}
	return all
}

// nameAt returns the name in backquotes that s begins with, and how long it is there.
func nameAt(s string) (name string, n int) {
	for n = quoted(s, '`'); n < len(s) && s[n] == '`'; {
		n += quoted(s[n:], '`')
	}
	return strings.ReplaceAll(s[1:n-1], "``", "`"), n
}

// closing is how long the text in parentheses is that s begins with.
func closing(s string) int {
	depth := 0
	for i := 0; i < len(s); i++ {
		switch s[i] {
		case '\'', '`':
			i += quoted(s[i:], s[i]) - 1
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

// mentioned are the columns that a condition is about.
func mentioned(condition string) []string {
	var all []string
	for i := 0; i < len(condition); {
		switch condition[i] {
		case '\'':
			i += quoted(condition[i:], '\'')
		case '`':
			name, n := nameAt(condition[i:])
			all = append(all, name)
			i += n
		default:
			i++
		}
	}
	return all
}
