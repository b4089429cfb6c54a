package mysql

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Create returns one statement for the table and its indexes, because MySQL has no CREATE INDEX IF
// NOT EXISTS. Groups and keys are case-sensitive.
func (d dialect) Create(t *schema.Table) []string {
	text := strings.TrimSuffix(t.CreateSQL(d, definitions), "\n)")
	for _, i := range t.Indexes() {
		text += ",\n    KEY " + quote(indexName(t.Name, i.Suffix)) + " " + indexColumns(t, &i)
	}
	if i := t.KeyIndex(); i != nil {
		text += ",\n    UNIQUE KEY " + quote(indexName(t.Name, i.Suffix)) + " " + indexColumns(t, i)
	}
	return []string{text + "\n) ENGINE=InnoDB"}
}

// keyType is the column type of groups and keys.
const keyType = "VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"

// definitions are the columns of the recommended tables.
var definitions = []schema.Definition{
	{Role: schema.RoleID, As: "BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY"},
	{Role: schema.RoleRetryAfter, As: "DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6))"},
	{Role: schema.RoleLockedUntil, As: "DATETIME(6)"},
	{Role: schema.RoleProcessedAt, As: "DATETIME(6)"},
	{Role: schema.RoleCreatedAt, As: "DATETIME(6) DEFAULT (UTC_TIMESTAMP(6))"},
	{Role: schema.RoleExpiresAt, As: "DATETIME(6)"},
	{Role: schema.RoleAttempt, As: "INT NOT NULL DEFAULT 1"},
	{Role: schema.RolePriority, As: "INT NOT NULL DEFAULT 0"},
	{Role: schema.RoleSnoozes, As: "INT NOT NULL DEFAULT 0"},
	{Role: schema.RoleGroup, As: keyType + " NOT NULL"},
	{Role: schema.RoleKey, As: keyType},
	{Role: schema.RoleUnique, As: keyType},
	{Role: schema.RoleHeaders, As: "JSON"},
	{Role: schema.RoleCause, As: "TEXT CHARACTER SET utf8mb4"},
	{Role: schema.RoleFinalState, As: "VARCHAR(16) CHARACTER SET utf8mb4"},
	{Role: schema.RoleHistory, As: "TEXT CHARACTER SET utf8mb4"},
	{Role: schema.RoleResult, As: "MEDIUMTEXT CHARACTER SET utf8mb4"},
	{Role: schema.RoleProgress, As: "TEXT CHARACTER SET utf8mb4"},
	{Role: schema.RoleSteps, As: "MEDIUMTEXT CHARACTER SET utf8mb4"},
	{Role: schema.RoleBatch, As: "VARCHAR(64) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"},
	{Role: schema.RolePayload, As: "LONGBLOB NOT NULL"},
}

// Home implements schema.Dialect. It returns the session's current database if the table is in it.
func (dialect) Home(ctx context.Context, db driver.Execer, table string) (schema string, err error) {
	rows, err := db.Query(ctx, "SELECT DATABASE() FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = ?", table)
	if err != nil {
		return "", err
	}
	if rows.Next() {
		err = rows.Scan(&schema)
	}
	return schema, errors.Join(err, rows.Err(), rows.Close())
}

// Follow implements schema.Dialect.
func (dialect) Follow(first, _, second string) []string {
	return []string{first, strings.ReplaceAll(second, schema.NewRowID, "LAST_INSERT_ID()")}
}

// Savepoint implements schema.Dialect. Setting a savepoint again replaces it.
func (d dialect) Savepoint(name string) (set, back, let string) {
	set, back, _ = d.Plain.Savepoint(name)
	return set, back, ""
}

// Fragility implements schema.Dialect. A failed statement does not abort the transaction.
func (dialect) Fragility(context.Context, driver.Execer, *schema.Layout) (schema.Fragility, error) {
	return schema.Sturdy, nil
}

// Missing implements schema.Dialect. An INSERT never discards a row silently.
func (dialect) Missing(*schema.Layout) string { return "" }

// InsertNew implements schema.Dialect. IGNORE also turns other errors into warnings, so the caller
// must read the existing row if no row was affected.
func (dialect) InsertNew(insert string, _ ...string) string {
	return strings.Replace(insert, "INSERT", "INSERT IGNORE", 1)
}

// indexColumns returns the column list of an index. MySQL has no partial indexes, so a column that
// the index's condition requires to be NULL becomes a leading column, after the group.
func indexColumns(t *schema.Table, i *schema.Index) string {
	var all []string
	for _, c := range columnsOf(t, i) {
		text := quote(c.name)
		if c.descending {
			text += " DESC"
		}
		all = append(all, text)
	}
	return "(" + strings.Join(all, ", ") + ")"
}

func columnsOf(t *schema.Table, i *schema.Index) []foundColumn {
	var all []foundColumn
	add := func(r schema.Role) {
		all = append(all, foundColumn{name: t.ColumnName(r), descending: r == schema.RolePriority, whole: true})
	}
	before := slices.DeleteFunc(slices.Clone(i.Only), func(c schema.Condition) bool { return !c.Null })
	for _, r := range i.Columns {
		if r != schema.RoleGroup {
			for _, c := range before {
				add(c.Role)
			}
			before = nil
		}
		add(r)
	}
	return all
}

// maxName is the length limit of an identifier, in characters.
const maxName = 64

// indexName returns the name of an index. A name above the limit is shortened and gets a hash.
func indexName(table, suffix string) string {
	name := table + "_" + suffix
	if utf8.RuneCountInString(name) <= maxName {
		return name
	}
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(table))
	tail := fmt.Sprintf("_%08x_%s", sum.Sum32(), suffix)
	return string([]rune(table)[:maxName-len(tail)]) + tail
}

// Found implements schema.Dialect.
func (dialect) Found(ctx context.Context, db driver.Execer, schemaName, table string) ([]schema.Column, error) {
	for _, name := range []string{schemaName, table} {
		if utf8.RuneCountInString(name) > maxName {
			return nil, &settle.ConfigError{Setting: "Name", Reason: fmt.Sprintf("%q exceeds the name limit of %d characters", name, maxName), Fix: "use the table's actual name"}
		}
	}
	in := any(nil)
	if schemaName != "" {
		in = schemaName
	}
	// MariaDB opens every table to join these two views, or to read one without constant names.
	rows, err := db.Query(ctx, `SELECT COALESCE((SELECT TABLE_TYPE FROM information_schema.TABLES WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ?), ''),
		COALESCE((SELECT ENGINE FROM information_schema.TABLES WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ?), ''), COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, EXTRA, IS_NULLABLE = 'NO',
		COALESCE(COLUMN_DEFAULT, 'NULL') <> 'NULL', COALESCE(DATETIME_PRECISION, 0), COALESCE(COLLATION_NAME, ''), COALESCE(CHARACTER_MAXIMUM_LENGTH, 0), COALESCE(CHARACTER_OCTET_LENGTH, 0), COALESCE(CHARACTER_SET_NAME, '')
		FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND (@@lower_case_table_names <> 0 OR BINARY TABLE_NAME = ?)
		ORDER BY ORDINAL_POSITION LIMIT 5000`, in, table, in, table, in, table, table)
	if err != nil {
		return nil, err
	}
	var all []schema.Column
	var relation, storage string
	for rows.Next() {
		var c schema.Column
		var declared, extra string
		var length, bytes uint64
		if err := rows.Scan(&relation, &storage, &c.Name, &c.Type, &declared, &extra, &c.NotNull, &c.Default, &c.Digits, &c.Collation, &length, &bytes, &c.Charset); err != nil {
			return nil, errors.Join(err, rows.Close())
		}
		c.Type = strings.ToLower(c.Type)
		c.Length = int(min(length, 1<<31-1))
		c.Bytes = int(min(bytes, 1<<31-1))
		c.Exact = declared
		c.Labels = labels(declared)
		if strings.Contains(strings.ToLower(declared), unsigned) {
			c.Type += unsigned
		}
		extra = strings.ToLower(extra)
		if strings.Contains(extra, onUpdate[1:]) {
			c.Type += onUpdate
		}
		c.AutoIncrement = strings.Contains(extra, "auto_increment")
		c.Default = c.Default || c.AutoIncrement
		c.ReadOnly = strings.Contains(extra, "virtual generated") || strings.Contains(extra, "stored generated")
		all = append(all, c)
	}
	if err := errors.Join(rows.Err(), rows.Close()); err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, requireDatabase(ctx, db, schemaName)
	}
	switch {
	case relation == "", relation == "BASE TABLE" && storage == "": // MariaDB can omit a table during ALTER TABLE
		return nil, &settle.ConfigError{Setting: "Name", Reason: "the catalog describes only part of the table", Fix: "wait for a running ALTER TABLE, or run CHECK TABLE", Transient: true}
	case relation != "BASE TABLE" && relation != "SYSTEM VERSIONED": // the latter is a MariaDB table with history
		return nil, &settle.ConfigError{Setting: "Name", Reason: fmt.Sprintf("it is a %s, whose rows cannot be locked and deleted", strings.ToLower(relation)), Fix: "use the underlying table, or another name (app.Config.TablePrefix, -table-prefix)"}
	case !strings.EqualFold(storage, "InnoDB"):
		return nil, &settle.ConfigError{Setting: "Name", Reason: fmt.Sprintf("the table's engine is %s, which has no transactions and no row locks", storage), Fix: "run: ALTER TABLE " + quote(table) + " ENGINE=InnoDB, or use another name (app.Config.TablePrefix, -table-prefix)"}
	}
	if err := findJSON(ctx, db, schemaName, table, all); err != nil {
		return nil, err
	}
	found, err := indexesOf(ctx, db, schemaName, table)
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Kind = kindOf(all[i])
		all[i].Min, all[i].Max = bounds(all[i])
		for _, x := range found {
			if x.unique && len(x.columns) == 1 && x.columns[0].name == all[i].Name && x.columns[0].whole {
				all[i].Unique = true
				if all[i].Index == "" { // the primary key comes first
					all[i].Index = x.name
				}
			}
		}
	}
	return all, nil
}

// findJSON sets the type of MariaDB's JSON columns to json. MariaDB reports them as longtext with a
// constraint.
func findJSON(ctx context.Context, db driver.Execer, schema, table string, columns []schema.Column) error {
	for i := range columns {
		c := &columns[i]
		if c.Type != "longtext" || c.Collation != "utf8mb4_bin" {
			continue
		}
		text, err := showCreateTable(ctx, db, schema, table)
		if denied(err) { // a user that only publishes may lack the privilege
			return nil
		}
		if err != nil {
			return err
		}
		for ; i < len(columns); i++ {
			if c := &columns[i]; strings.Contains(text, "CHECK (json_valid("+quote(c.Name)+"))") {
				c.Type = "json"
			}
		}
		break
	}
	return nil
}

// showCreateTable returns the statement that would create the table.
func showCreateTable(ctx context.Context, db driver.Execer, schemaName, table string) (text string, err error) {
	rows, err := db.Query(ctx, "SHOW CREATE TABLE "+schema.QuotedName(dialect{}, schemaName, table))
	if err != nil {
		return "", err
	}
	var name string
	if rows.Next() {
		err = rows.Scan(&name, &text)
	}
	return text, errors.Join(err, rows.Err(), rows.Close())
}

// requireDatabase returns an error if schema is empty and the session has no current database.
func requireDatabase(ctx context.Context, db driver.Execer, schema string) error {
	if schema != "" {
		return nil
	}
	rows, err := db.Query(ctx, "SELECT COALESCE(DATABASE(), '')")
	if err != nil {
		return err
	}
	name := ""
	if rows.Next() {
		err = rows.Scan(&name)
	}
	if err := errors.Join(err, rows.Err(), rows.Close()); err != nil || name != "" {
		return err
	}
	return noDatabase("", nil)
}

// noDatabase returns the error for a DSN without a database name.
func noDatabase(source string, err error) error {
	return &settle.ConfigError{Source: source, Setting: hook.SettingDatabase, Reason: "the DSN names no database", Fix: "add its name after the slash, or set Table.Schema", Err: err}
}

// foundIndex is an index as SHOW INDEX reports it.
type foundIndex struct {
	name    string
	unique  bool
	columns []foundColumn
}

type foundColumn struct {
	name       string // empty for an expression
	descending bool
	whole      bool // not only a prefix
}

// indexesOf returns the visible B-tree indexes of a table, with the primary key first.
func indexesOf(ctx context.Context, db driver.Execer, schemaName, table string) ([]foundIndex, error) {
	rows, err := db.Query(ctx, "SHOW INDEX FROM "+schema.QuotedName(dialect{}, schemaName, table))
	if err != nil {
		return nil, err
	}
	named, ok := rows.(interface{ Columns() ([]string, error) })
	if !ok {
		return nil, errors.Join(errors.New("mysql: the driver does not report column names"), rows.Close())
	}
	names, err := named.Columns()
	if err != nil {
		return nil, errors.Join(err, rows.Close())
	}
	var all []foundIndex
	for rows.Next() {
		values := make([]any, len(names))
		into := make([]any, len(names))
		for i := range values {
			into[i] = &values[i]
		}
		if err := rows.Scan(into...); err != nil {
			return nil, errors.Join(err, rows.Close())
		}
		of := make(map[string]string, len(names))
		for i, name := range names {
			if values[i] != nil {
				of[strings.ToLower(name)] = fmt.Sprint(values[i])
			}
		}
		if of["visible"] == "NO" || of["ignored"] == "YES" || of["index_type"] != "BTREE" {
			continue
		}
		if len(all) == 0 || all[len(all)-1].name != of["key_name"] {
			all = append(all, foundIndex{name: of["key_name"], unique: of["non_unique"] == "0"})
		}
		x := &all[len(all)-1]
		x.columns = append(x.columns, foundColumn{name: of["column_name"], descending: of["collation"] == "D", whole: of["sub_part"] == ""})
	}
	return all, errors.Join(rows.Err(), rows.Close())
}

// primary is the name of a primary key. Every other index implicitly ends with its columns.
const primary = "PRIMARY"

// Index implements schema.Dialect.
func (dialect) Index(ctx context.Context, db driver.Execer, l *schema.Layout) (names schema.IndexNames, err error) {
	all, err := indexesOf(ctx, db, l.Place(), l.Name)
	for _, i := range neededIndexes(l) {
		if name := nameFor(&names, &i); name != nil {
			*name = matchingIndex(all, &l.Table, &i)
		} else if i.Suffix == "processed" {
			i.Columns = append(i.Columns, schema.RoleID) // the claim index begins with the same columns
			names.Processed = matchingIndex(all, &l.Table, &i)
		}
	}
	names.GroupsDescend = slices.ContainsFunc(all, func(x foundIndex) bool {
		return x.name == names.Claim && slices.Contains(x.columns, foundColumn{name: l.Group, descending: true, whole: true})
	})
	return names, err
}

// neededIndexes returns the recommended indexes of a table. They include the claim index even if the
// primary key serves as one.
func neededIndexes(l *schema.Layout) []schema.Index {
	all := l.Indexes()
	if len(all) == 0 || all[0].Suffix != "claim" {
		all = slices.Insert(all, 0, schema.Index{Suffix: "claim", What: "claims", Columns: []schema.Role{schema.RoleID}})
	}
	return all
}

// nameFor returns the field of names for an index, or nil if no claim has a hint for it.
func nameFor(names *schema.IndexNames, i *schema.Index) *string {
	return map[string]*string{"claim": &names.Claim, "line": &names.Line, "held": &names.Held}[i.Suffix]
}

// matchingIndex returns the name of the first index in all that can serve as i, or "".
func matchingIndex(all []foundIndex, t *schema.Table, i *schema.Index) string {
	want := columnsOf(t, i)
	fixed := 0 // leading columns that queries compare for equality, in any order
	for fixed < len(want) && (want[fixed].name == t.Group || want[fixed].name == t.ProcessedAt && !slices.Contains(i.Columns, schema.RoleProcessedAt)) {
		fixed++
	}
	for _, x := range all {
		has := x.columns
		if x.name != primary && all[0].name == primary {
			has = slices.Concat(has, all[0].columns)
		}
		if len(has) < len(want) || i.Unique && (!x.unique || len(x.columns) != len(want)) {
			continue
		}
		lacks := func(w foundColumn) bool {
			return !slices.ContainsFunc(has[:fixed], func(c foundColumn) bool { return c.name == w.name && c.whole })
		}
		if !slices.ContainsFunc(want[:fixed], lacks) && slices.Equal(has[fixed:len(want)], want[fixed:]) {
			return x.name
		}
	}
	return ""
}

// TablesQuery implements schema.Dialect.
func (dialect) TablesQuery() string {
	return `SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA = COALESCE(NULLIF(?, ''), DATABASE())`
}
