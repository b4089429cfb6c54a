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
	"github.com/settlemq/settle/sqlq/engine"
)

// Create makes the table with its indexes in one statement: MySQL has no CREATE
// INDEX IF NOT EXISTS. Groups and keys are told apart to the letter.
func (d dialect) Create(t *engine.Table) []string {
	text := strings.TrimSuffix(t.CreateSQL(d, definitions), "\n)")
	for _, i := range t.Indexes() {
		text += ",\n    KEY " + quote(indexName(t.Name, i.Suffix)) + " " + indexColumns(t, &i)
	}
	if i := t.KeyIndex(); i != nil {
		text += ",\n    UNIQUE KEY " + quote(indexName(t.Name, i.Suffix)) + " " + indexColumns(t, i)
	}
	return []string{text + "\n) ENGINE=InnoDB"}
}

// word is the type of what tells rows apart by text.
const word = "VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin"

// definitions are the columns of the recommended tables.
var definitions = []engine.Definition{
	{Role: engine.RoleID, As: "BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY"},
	{Role: engine.RoleRetryAfter, As: "DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6))"},
	{Role: engine.RoleLockedUntil, As: "DATETIME(6)"},
	{Role: engine.RoleProcessedAt, As: "DATETIME(6)"},
	{Role: engine.RoleCreatedAt, As: "DATETIME(6) DEFAULT (UTC_TIMESTAMP(6))"},
	{Role: engine.RoleExpiresAt, As: "DATETIME(6)"},
	{Role: engine.RoleAttempt, As: "INT NOT NULL DEFAULT 1"},
	{Role: engine.RolePriority, As: "INT NOT NULL DEFAULT 0"},
	{Role: engine.RoleSnoozes, As: "INT NOT NULL DEFAULT 0"},
	{Role: engine.RoleGroup, As: word + " NOT NULL"},
	{Role: engine.RoleKey, As: word},
	{Role: engine.RoleUnique, As: word},
	{Role: engine.RoleHeaders, As: "JSON"},
	{Role: engine.RoleCause, As: "TEXT CHARACTER SET utf8mb4"},
	{Role: engine.RolePayload, As: "LONGBLOB NOT NULL"},
}

// Home implements engine.Dialect: it is the session's current database, if that has the table.
func (dialect) Home(ctx context.Context, db engine.Execer, table string) (schema string, err error) {
	rows, err := db.Query(ctx, "SELECT DATABASE() FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = ?", table)
	if err != nil {
		return "", err
	}
	if rows.Next() {
		err = rows.Scan(&schema)
	}
	return schema, errors.Join(err, rows.Err(), rows.Close())
}

// Follow implements engine.Dialect.
func (dialect) Follow(first, _, second string) []string {
	return []string{first, strings.ReplaceAll(second, engine.NewRowID, "LAST_INSERT_ID()")}
}

// Savepoint implements engine.Dialect. One that is set again is another.
func (d dialect) Savepoint(name string) (set, back, let string) {
	set, back, _ = d.Plain.Savepoint(name)
	return set, back, ""
}

// Fragility implements engine.Dialect: a statement that fails is undone by itself.
func (dialect) Fragility(context.Context, engine.Execer, *engine.Layout) (engine.Fragility, error) {
	return engine.Sturdy, nil
}

// Missing implements engine.Dialect: nothing keeps a row out in silence.
func (dialect) Missing(*engine.Layout) string { return "" }

// InsertNew implements engine.Dialect. Other errors become warnings as well: who uses it looks at the row that is there if none was touched.
func (dialect) InsertNew(insert string, _ ...string) string {
	return strings.Replace(insert, "INSERT", "INSERT IGNORE", 1)
}

// indexColumns are those of an index. MySQL has no partial indexes: what an index
// is for goes in front if it is one value.
func indexColumns(t *engine.Table, i *engine.Index) string {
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

func columnsOf(t *engine.Table, i *engine.Index) []foundColumn {
	columns := t.Columns()
	var all []foundColumn
	add := func(r engine.Role) {
		all = append(all, foundColumn{name: columns[r], descending: r == engine.RolePriority, whole: true})
	}
	before := slices.DeleteFunc(slices.Clone(i.Only), func(c engine.Condition) bool { return !c.Null })
	for _, r := range i.Columns {
		if r != engine.RoleGroup {
			for _, c := range before {
				add(c.Role)
			}
			before = nil
		}
		add(r)
	}
	return all
}

// maxName is how many characters a name may have.
const maxName = 64

// indexName makes a name that the server takes.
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

// Found implements engine.Dialect.
func (dialect) Found(ctx context.Context, db engine.Execer, schema, table string) ([]engine.Column, error) {
	for _, name := range []string{schema, table} {
		if utf8.RuneCountInString(name) > maxName {
			return nil, &settle.ConfigError{Setting: "Name", Reason: fmt.Sprintf("%q exceeds the name limit of %d characters", name, maxName), Fix: "use the table's actual name"}
		}
	}
	in := any(nil)
	if schema != "" {
		in = schema
	}
	// MariaDB opens every table there is for a join of these two; and for either, unless its names are constants.
	rows, err := db.Query(ctx, `SELECT COALESCE((SELECT TABLE_TYPE FROM information_schema.TABLES WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ?), ''),
		COALESCE((SELECT ENGINE FROM information_schema.TABLES WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ?), ''), COLUMN_NAME, DATA_TYPE, COLUMN_TYPE, EXTRA, IS_NULLABLE = 'NO',
		COALESCE(COLUMN_DEFAULT, 'NULL') <> 'NULL', COALESCE(DATETIME_PRECISION, 0), COALESCE(COLLATION_NAME, ''), COALESCE(CHARACTER_MAXIMUM_LENGTH, 0), COALESCE(CHARACTER_OCTET_LENGTH, 0), COALESCE(CHARACTER_SET_NAME, '')
		FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND (@@lower_case_table_names <> 0 OR BINARY TABLE_NAME = ?)
		ORDER BY ORDINAL_POSITION LIMIT 5000`, in, table, in, table, in, table, table)
	if err != nil {
		return nil, err
	}
	var all []engine.Column
	var relation, storage string
	for rows.Next() {
		var c engine.Column
		var declared, extra string
		var length, bytes uint64
		if err := rows.Scan(&relation, &storage, &c.Name, &c.Type, &declared, &extra, &c.NotNull, &c.Default, &c.Digits, &c.Collation, &length, &bytes, &c.Charset); err != nil {
			return nil, errors.Join(err, rows.Close())
		}
		c.Type, c.Length, c.Bytes, c.Exact, c.Labels = strings.ToLower(c.Type), int(min(length, 1<<31-1)), int(min(bytes, 1<<31-1)), declared, labels(declared)
		if strings.Contains(strings.ToLower(declared), unsigned) {
			c.Type += unsigned
		}
		extra = strings.ToLower(extra)
		if strings.Contains(extra, onUpdate[1:]) {
			c.Type += onUpdate
		}
		c.Default = c.Default || strings.Contains(extra, "auto_increment")
		c.ReadOnly = strings.Contains(extra, "virtual generated") || strings.Contains(extra, "stored generated")
		all = append(all, c)
	}
	if err := errors.Join(rows.Err(), rows.Close()); err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, hasDatabase(ctx, db, schema)
	}
	switch {
	case relation != "BASE TABLE" && relation != "SYSTEM VERSIONED": // which is a table of MariaDB's that keeps its history
		return nil, &settle.ConfigError{Setting: "Name", Reason: fmt.Sprintf("it is a %s, whose rows cannot be locked and deleted", strings.ToLower(relation)), Fix: "use the underlying table"}
	case !strings.EqualFold(storage, "InnoDB"):
		return nil, &settle.ConfigError{Setting: "Name", Reason: fmt.Sprintf("the table's engine is %s, which has no transactions and no row locks", storage), Fix: "run: ALTER TABLE " + quote(table) + " ENGINE=InnoDB"}
	}
	if err := findJSON(ctx, db, schema, table, all); err != nil {
		return nil, err
	}
	found, err := indexesOf(ctx, db, schema, table)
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

// findJSON gives the type json to the columns of MariaDB's that are declared so: there it is a longtext with a constraint.
func findJSON(ctx context.Context, db engine.Execer, schema, table string, columns []engine.Column) error {
	for i := range columns {
		c := &columns[i]
		if c.Type != "longtext" || c.Collation != "utf8mb4_bin" {
			continue
		}
		text, err := declaration(ctx, db, schema, table)
		if denied(err) { // who publishes alone may not ask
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

// declaration is the statement that would make the table.
func declaration(ctx context.Context, db engine.Execer, schema, table string) (text string, err error) {
	rows, err := db.Query(ctx, "SHOW CREATE TABLE "+engine.QuotedName(dialect{}, schema, table))
	if err != nil {
		return "", err
	}
	var name string
	if rows.Next() {
		err = rows.Scan(&name, &text)
	}
	return text, errors.Join(err, rows.Err(), rows.Close())
}

// hasDatabase returns an error if a table without a schema is in no database at all.
func hasDatabase(ctx context.Context, db engine.Execer, schema string) error {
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

// noDatabase is what is wrong with a DSN that ends with a slash.
func noDatabase(source string, err error) error {
	return &settle.ConfigError{Source: source, Setting: "database", Reason: "the DSN names no database", Fix: "add its name after the slash, or set Table.Schema", Err: err}
}

// foundIndex is an index of a table as the server tells it.
type foundIndex struct {
	name    string
	unique  bool
	columns []foundColumn
}

type foundColumn struct {
	name       string // empty: an expression
	descending bool
	whole      bool // not just the start of it
}

// indexesOf are a table's indexes that the server uses, the primary key first.
func indexesOf(ctx context.Context, db engine.Execer, schema, table string) ([]foundIndex, error) {
	rows, err := db.Query(ctx, "SHOW INDEX FROM "+engine.QuotedName(dialect{}, schema, table))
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

// primary is the name of a primary key. Each other index ends with its columns.
const primary = "PRIMARY"

// Index implements engine.Dialect.
func (dialect) Index(ctx context.Context, db engine.Execer, l *engine.Layout) (names engine.IndexNames, err error) {
	all, err := indexesOf(ctx, db, l.Place(), l.Name)
	for _, i := range wanted(l) {
		if name := nameFor(&names, &i); name != nil {
			*name = serving(all, &l.Table, &i)
		}
	}
	names.GroupsDescend = slices.ContainsFunc(all, func(x foundIndex) bool {
		return x.name == names.Claim && slices.Contains(x.columns, foundColumn{name: l.Group, descending: true, whole: true})
	})
	return names, err
}

// wanted are the indexes of a table, with one for claims also if the primary key does for that.
func wanted(l *engine.Layout) []engine.Index {
	all := l.Indexes()
	if len(all) == 0 || all[0].Suffix != "claim" {
		all = slices.Insert(all, 0, engine.Index{Suffix: "claim", What: "claims", Columns: []engine.Role{engine.RoleID}})
	}
	return all
}

// nameFor is where names has that of an index; nil if no statement names it.
func nameFor(names *engine.IndexNames, i *engine.Index) *string {
	return map[string]*string{"claim": &names.Claim, "line": &names.Line, "held": &names.Held}[i.Suffix]
}

// serving returns the name of the first of a table's indexes that does what a recommended one is for; empty if none does.
func serving(all []foundIndex, t *engine.Table, i *engine.Index) string {
	want := columnsOf(t, i)
	fixed := 0 // the first columns, of which a query has one value: their order plays no part
	for fixed < len(want) && (want[fixed].name == t.Group || want[fixed].name == t.ProcessedAt && !slices.Contains(i.Columns, engine.RoleProcessedAt)) {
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
