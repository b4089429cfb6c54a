package schema

import (
	"fmt"
	"slices"
	"strings"
)

// This file defines the columns and indexes of the standard tables for all databases. Each dialect
// supplies the syntax.

// Index describes an index that a table's queries need.
type Index struct {
	Suffix string // follows the table's name in the index name
	What   string // the operations that need it, for messages
	// Columns are in index order. Priority is descending.
	Columns []Role
	// Unique makes it a unique index.
	Unique bool
	// Only limits a partial index to the rows that meet every condition, if the database supports
	// that.
	Only []Condition
	// Where is like Only, for a condition in SQL. An index has at most one of the two.
	Where string
}

// IndexNames names the existing indexes that serve as those of [Table.Indexes]. A name is empty if
// the index is missing or not needed.
type IndexNames struct {
	Claim string // orders rows for claims
	Line  string // orders the rows of each key
	Held  string // orders the rows of each key by lease expiry

	Processed string // orders completed rows by time

	// Bypassed is the claim index in a layout that finds listed rows by id. Claim then names the index
	// of ids.
	Bypassed string

	GroupsDescend bool // Claim has the groups in descending order
}

// Condition is an IS NULL or IS NOT NULL test of a column.
type Condition struct {
	Role Role
	Null bool
}

// Indexes returns the indexes that the table's queries need. The claim index, if needed, is first.
func (t *Table) Indexes() []Index {
	has := t.columns()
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
	if t.ID == "" { // not a queue: rows are identified by Group and Key, and purged by age
		add("age", "purges", nil, RoleGroup, RoleCreatedAt)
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
		if t.Key != "" { // leaving keyless rows out of both indexes halves the cost of claiming them
			keyed := Condition{RoleKey, false}
			held = append(held, keyed)
			add("line", "lookups of a key's first row", append(slices.Clone(waiting), keyed), RoleGroup, RoleKey, RoleRetryAfter, RoleID)
		}
		add("held", "lookups of running rows", held, RoleGroup, RoleKey, RoleLockedUntil)
	}
	if t.ProcessedAt != "" {
		add("processed", "purges", []Condition{{RoleProcessedAt, false}}, RoleGroup, RoleProcessedAt)
	}
	if t.Batch != "" {
		add("batch", "batches", []Condition{{RoleBatch, false}}, RoleBatch, RoleProcessedAt)
	}
	return all
}

// KeyIndex returns the index that enforces unique keys, or nil if the table has no Unique column.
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

// SQL returns the CREATE INDEX IF NOT EXISTS statement for the index name on the table on. column
// returns the SQL for a role's column.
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
	if i.Where != "" {
		text += " WHERE " + i.Where
	}
	return text
}

// SQL returns the condition on the given column.
func (c Condition) SQL(column string) string {
	if c.Null {
		return column + " IS NULL"
	}
	return column + " IS NOT NULL"
}

// Alike returns the sets of conditions that an equivalent index may have: its own, and its own
// without the condition on Key, which only saves writes.
func (i *Index) Alike() [][]Condition {
	all := [][]Condition{i.Only}
	if n := slices.Index(i.Only, Condition{RoleKey, false}); n >= 0 {
		all = append(all, slices.Delete(slices.Clone(i.Only), n, n+1))
	}
	return all
}

// Missing returns the warning for a table that lacks the index. sql is the statement that creates
// it.
func (i *Index) Missing(source, sql string) error {
	return &missingIndex{fmt.Errorf("%s: no index serves %s, so they slow down as the table grows; run: %s", source, i.What, sql), i.Suffix}
}

// Definition is the SQL declaration of a role's column.
type Definition struct {
	Role Role
	As   string
}

// DefinitionOf returns the declaration of a role's column.
func DefinitionOf(definitions []Definition, r Role) string {
	at := slices.IndexFunc(definitions, func(d Definition) bool { return d.Role == r })
	if at < 0 && r == RoleSnoozes { // a dialect that predates the role
		return "INTEGER DEFAULT 0"
	}
	if at < 0 && r > RoleSnoozes {
		return "TEXT"
	}
	return definitions[at].As
}

// AddColumnSQL returns the statement that adds a role's column. A new Group column assigns the
// existing rows to this queue.
func (t *Table) AddColumnSQL(d Dialect, r Role, as string) string {
	if r == RoleGroup {
		as += " DEFAULT " + strings.TrimSpace(d.Literal(t.GroupValue))
	}
	return fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s %s", QuotedName(d, t.Schema, t.Name), d.Quote(t.ColumnName(r)), as)
}

// CreateSQL returns the CREATE TABLE IF NOT EXISTS statement, with the table's columns in the order
// of definitions. IDType overrides the definition of the ID column. Without an ID column, Group and
// Key are the primary key.
func (t *Table) CreateSQL(d Dialect, definitions []Definition) string {
	columns := t.columns()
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

// AllIndexes returns the indexes that CreateTable creates.
func (t *Table) AllIndexes() []Index {
	all := t.Indexes()
	if i := t.KeyIndex(); i != nil {
		all = append(all, *i)
	}
	return all
}

// Reshaped returns an index under the name that it gets when Priority or ProcessedAt is added to an
// existing table, or nil if those columns do not change the index. The index with the usual name
// stays, because consumers that do not know the new columns need it.
func (t *Table) Reshaped(i Index) *Index {
	if i.Suffix != "claim" && i.Suffix != "line" || t.Priority == "" && t.ProcessedAt == "" {
		return nil
	}
	if t.ProcessedAt != "" {
		i.Suffix += "_waiting"
	}
	if t.Priority != "" {
		i.Suffix += "_priority"
	}
	return &i
}

// Assumed returns the layout of a standard table, to the extent that indexes depend on it. found has the
// columns that are known.
func (t *Table) Assumed(d Dialect, found ...Column) *Layout {
	found = append([]Column{{Name: t.RetryAfter, NotNull: true}}, found...)
	return &Layout{Table: Table{Table: t.Table}, d: d, found: ByName(found)}
}
