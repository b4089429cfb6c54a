package engine

import (
	"fmt"
	"slices"
	"strings"
)

// This file is what the recommended tables of all databases have in common: which
// columns, and which indexes their queries need. A dialect says how that is written.

// Index is one that the queries of a table need.
type Index struct {
	Suffix string // of its name, behind the table's
	What   string // needs it
	// Columns are in the order of the index, Priority the highest first.
	Columns []Role
	// Unique says that no two rows have the same in it.
	Unique bool
	// Only says which rows it holds, if a database has partial indexes: those that meet each condition.
	Only []Condition
}

// IndexNames say which of a table's indexes do what those of [Table.Indexes] are for. Empty: none does, or none is needed.
type IndexNames struct {
	Claim string // has the rows in the order of claims
	Line  string // has the rows of each key in that order
	Held  string // has the rows of each key by the end of their lease

	GroupsDescend bool // Claim has the groups in descending order
}

// Condition is that a column is NULL, or that it is not.
type Condition struct {
	Role Role
	Null bool
}

// Indexes are those that serve the table's queries: that of claims first, if one is needed.
func (t *Table) Indexes() []Index {
	has := t.Columns()
	var all []Index
	add := func(suffix, what string, only []Condition, columns ...Role) {
		i := Index{Suffix: suffix, What: what, Only: only}
		for _, r := range columns {
			if has[r] != "" {
				i.Columns = append(i.Columns, r)
			}
		}
		all = append(all, i)
	}
	if t.ID == "" { // it is no queue: its rows are known by Group and Key, and go by their age
		add("age", "Purge", nil, RoleGroup, RoleCreatedAt)
		return all
	}
	var waiting []Condition
	if t.ProcessedAt != "" {
		waiting = []Condition{{RoleProcessedAt, true}}
	}
	if t.Group != "" || t.RetryAfter != "" || t.Priority != "" || t.ProcessedAt != "" {
		add("claim", "claims", waiting, RoleGroup, RolePriority, RoleRetryAfter, RoleID)
	}
	if t.FIFO {
		held := []Condition{{RoleLockedUntil, false}}
		if t.Key != "" { // rows without a key are in no line, and half as dear to claim if neither has them
			keyed := Condition{RoleKey, false}
			held = append(held, keyed)
			add("line", "the first row of a key", append(slices.Clone(waiting), keyed), RoleGroup, RoleKey, RoleRetryAfter, RoleID)
		}
		add("held", "the rows in work", held, RoleGroup, RoleKey, RoleLockedUntil)
	}
	if t.ProcessedAt != "" {
		add("processed", "Purge", []Condition{{RoleProcessedAt, false}}, RoleGroup, RoleProcessedAt)
	}
	return all
}

// KeyIndex is the one that keeps rows with the same key apart; nil if the table has no column for keys.
func (t *Table) KeyIndex() *Index {
	if t.Unique == "" {
		return nil
	}
	i := &Index{Suffix: "unique", What: "unique keys", Unique: true, Columns: []Role{RoleUnique}, Only: []Condition{{RoleUnique, false}}}
	if t.Group != "" {
		i.Columns = []Role{RoleGroup, RoleUnique}
	}
	return i
}

// SQL is the statement that makes the index name on the table on if it is
// missing. column writes a role's column.
func (i *Index) SQL(name, on string, column func(Role) string) string {
	var columns []string
	for _, r := range i.Columns {
		c := column(r)
		if r == RolePriority {
			c += " DESC"
		}
		columns = append(columns, c)
	}
	kind := "INDEX"
	if i.Unique {
		kind = "UNIQUE INDEX"
	}
	text := fmt.Sprintf("CREATE %s IF NOT EXISTS %s ON %s (%s)", kind, name, on, strings.Join(columns, ", "))
	for n, c := range i.Only {
		text += [...]string{" WHERE ", " AND "}[min(n, 1)] + c.SQL(column(c.Role))
	}
	return text
}

// SQL is the condition on a column.
func (c Condition) SQL(column string) string {
	if c.Null {
		return column + " IS NULL"
	}
	return column + " IS NOT NULL"
}

// Alike are the conditions of the indexes that serve as this one does: its own, and those without the one on the key, which saves writes alone.
func (i *Index) Alike() [][]Condition {
	all := [][]Condition{i.Only}
	if n := slices.Index(i.Only, Condition{RoleKey, false}); n >= 0 {
		all = append(all, slices.Delete(slices.Clone(i.Only), n, n+1))
	}
	return all
}

// Missing is what is told of a table without the index; sql makes it.
func (i *Index) Missing(source, sql string) error {
	return &missingIndex{fmt.Errorf("%s: no index serves %s, so each costs more the more rows there are; run: %s", source, i.What, sql), i.Suffix}
}

// Definition is what a role's column is declared as.
type Definition struct {
	Role Role
	As   string
}

// DefinitionOf is what the column of a role is declared as.
func DefinitionOf(definitions []Definition, r Role) string {
	return definitions[slices.IndexFunc(definitions, func(d Definition) bool { return d.Role == r })].As
}

// AddColumnSQL is the statement that adds the column of a role. The rows that are there are this queue's, if it is the one that tells queues apart.
func (t *Table) AddColumnSQL(d Dialect, r Role, as string) string {
	if r == RoleGroup {
		as += " DEFAULT " + strings.TrimSpace(d.Literal(t.GroupValue))
	}
	return fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s %s", QuotedName(d, t.Schema, t.Name), d.Quote(t.Columns()[r]), as)
}

// CreateSQL is the statement that makes the table if it is missing, with the
// columns of the roles it has, in the given order. IDType goes before what is said of the ID. Without an ID, Group and Key are
// the primary key.
func (t *Table) CreateSQL(d Dialect, definitions []Definition) string {
	columns := t.Columns()
	var lines []string
	for _, c := range definitions {
		if c.Role == RoleID && t.IDType != "" {
			c.As = t.IDType + " NOT NULL PRIMARY KEY"
		}
		if name := columns[c.Role]; name != "" {
			lines = append(lines, "    "+d.Quote(name)+" "+c.As)
		}
	}
	if t.ID == "" {
		lines = append(lines, fmt.Sprintf("    PRIMARY KEY (%s, %s)", d.Quote(t.Group), d.Quote(t.Key)))
	}
	return fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (\n%s\n)", QuotedName(d, t.Schema, t.Name), strings.Join(lines, ",\n"))
}
