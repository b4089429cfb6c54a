package schedule

import (
	"database/sql"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file lists the columns of a store's table, and converts between them and a storedRow.

// columnKind selects a column's type and the conversion of its values.
type columnKind int

const (
	shortColumn    columnKind = iota // a string of at most maxName bytes
	textColumn                       // a string of any length
	bytesColumn                      // a string that need not be text
	flagColumn                       // a bool
	smallColumn                      // a small int64
	numberColumn                     // an int64
	nullZeroColumn                   // an int64 whose zero is NULL
)

// storeColumn is one column. field returns a pointer to its *string, *bool or *int64 in a row.
type storeColumn struct {
	name  string
	kind  columnKind
	field func(r *storedRow) any
}

var (
	nameColumn   = storeColumn{"schedule_name", shortColumn, func(r *storedRow) any { return &r.name }}
	pausedColumn = storeColumn{"paused", flagColumn, func(r *storedRow) any { return &r.paused }}

	definitionColumns = []storeColumn{
		{"times", textColumn, func(r *storedRow) any { return &r.times.expression }},
		{"zone", shortColumn, func(r *storedRow) any { return &r.times.zone }},
		{"queue", shortColumn, func(r *storedRow) any { return &r.queue }},
		{"missed", smallColumn, func(r *storedRow) any { return &r.missed }},
		{"job_body", bytesColumn, func(r *storedRow) any { return &r.body }},
		{"job_options", textColumn, func(r *storedRow) any { return &r.options }},
		{"queue_origin", smallColumn, func(r *storedRow) any { return &r.queueOrigin }},
		{"start_at", shortColumn, func(r *storedRow) any { return (*string)(&r.start) }},
		{"end_at", shortColumn, func(r *storedRow) any { return (*string)(&r.end) }},
		{"spread_ns", numberColumn, func(r *storedRow) any { return (*int64)(&r.spread) }},
	}

	stateColumns = []storeColumn{
		pausedColumn,
		{"next_instants", textColumn, func(r *storedRow) any { return &r.upcoming }},
		{"last_instant", shortColumn, func(r *storedRow) any { return (*string)(&r.last) }},
		{"run_requested", shortColumn, func(r *storedRow) any { return (*string)(&r.requested) }},
		{"due_at", nullZeroColumn, func(r *storedRow) any { return &r.due }},
		{"failures", numberColumn, func(r *storedRow) any { return &r.failures }},
		{"last_error", bytesColumn, func(r *storedRow) any { return &r.lastError }},
		{"failing", flagColumn, func(r *storedRow) any { return new(r.lastError != "") }}, // only for the index
		{"last_run_once", shortColumn, func(r *storedRow) any { return (*string)(&r.lastRunOnce) }},
		{"linked_instant", shortColumn, func(r *storedRow) any { return new(string(r.last)) }}, // see scanRows
		{"last_job_instant", shortColumn, func(r *storedRow) any { return (*string)(&r.lastJob.instant) }},
		{"last_job_manual", flagColumn, func(r *storedRow) any { return &r.lastJob.manual }},
		{"last_job_queue", shortColumn, func(r *storedRow) any { return &r.lastJob.queue }},
		{"last_job_id", shortColumn, func(r *storedRow) any { return &r.lastJob.id }},
		{"job_schema", shortColumn, func(r *storedRow) any { return &r.jobTable.schema }},
		{"job_table", shortColumn, func(r *storedRow) any { return &r.jobTable.name }},
		{"skipped", numberColumn, func(r *storedRow) any { return &r.skips.instants }},
		{"skip_reason", shortColumn, func(r *storedRow) any { return (*string)(&r.skips.reason) }},
		{"skipped_request", shortColumn, func(r *storedRow) any { return (*string)(&r.skips.request) }},
		{"key_holder", shortColumn, func(r *storedRow) any { return &r.skips.holder }},
	}

	storeColumns = slices.Concat([]storeColumn{nameColumn}, definitionColumns, stateColumns)

	// firstStoreColumns are those of the first migration, which identify the table. The second adds the others.
	firstStoreColumns = strings.Fields("schedule_name times zone queue missed job_body job_options " +
		"paused next_instants last_instant run_requested due_at failures last_error failing")
)

// columnsNamed returns the columns with the names, which are separated by spaces.
func columnsNamed(names string) []storeColumn {
	return slices.DeleteFunc(slices.Clone(storeColumns), func(c storeColumn) bool { return !slices.Contains(strings.Fields(names), c.name) })
}

// columnNames returns the names, separated by commas.
func columnNames(columns []storeColumn) string {
	names := make([]string, len(columns))
	for i, c := range columns {
		names[i] = c.name
	}
	return strings.Join(names, ", ")
}

// typeOf returns the SQL type of a kind. MySQL has binary types, which keep trailing spaces and do not depend
// on a connection's character set.
func (t *storeTable) typeOf(kind columnKind) string {
	postgres := t.isPostgres()
	switch {
	case kind == flagColumn, kind == smallColumn:
		return "smallint"
	case kind == numberColumn, kind == nullZeroColumn:
		return "bigint"
	case t.isMySQL() && kind == shortColumn:
		return fmt.Sprintf("VARBINARY(%d)", maxName)
	case t.isMySQL():
		return "MEDIUMBLOB"
	case postgres && kind == shortColumn:
		return `text COLLATE "C"`
	case postgres && kind == bytesColumn:
		return "bytea"
	case kind == bytesColumn:
		return "blob"
	}
	return "text"
}

// create returns the table's first definition. The UNIQUE constraint is there for its index, which no other
// syntax creates with the table. MySQL has a plain index, because it would lock gaps in a unique one.
func (t *storeTable) create() string {
	var lines []string
	for _, c := range storeColumns {
		line := c.name + " " + t.typeOf(c.kind)
		switch {
		case !slices.Contains(firstStoreColumns, c.name):
			continue
		case c.name == nameColumn.name:
			line += " NOT NULL PRIMARY KEY"
		case c.kind != nullZeroColumn:
			line += " NOT NULL"
		}
		lines = append(lines, line)
	}
	end := "UNIQUE (failing, due_at, schedule_name)\n)"
	if t.isMySQL() {
		end = "INDEX due (failing, due_at)\n) ENGINE = InnoDB"
	}
	return fmt.Sprintf("CREATE TABLE IF NOT EXISTS %s (\n    %s,\n    %s", t.Ref(), strings.Join(lines, ",\n    "), end)
}

// addedColumns returns the columns of the second migration.
func (t *storeTable) addedColumns() (added []migrate.AddedColumn) {
	for _, c := range storeColumns {
		zero := "0"
		if c.kind == shortColumn {
			zero = "''"
		}
		if !slices.Contains(firstStoreColumns, c.name) {
			added = append(added, migrate.AddedColumn{Name: c.name, Definition: t.typeOf(c.kind) + " NOT NULL DEFAULT " + zero})
		}
	}
	return added
}

// value returns a row's value of a column, as a parameter.
func (t *storeTable) value(c storeColumn, r *storedRow) any {
	switch field := c.field(r).(type) {
	case *bool:
		return bit(*field)
	case *int64:
		if *field == 0 && c.kind == nullZeroColumn {
			return nil
		}
		return *field
	case *string:
		if c.kind == bytesColumn {
			return []byte(*field)
		}
		return t.text(*field)
	}
	panic("schedule: column " + c.name + " has a field of an unknown type")
}

// assign returns the SET list that gives the columns a row's values, and adds those to args.
func (t *storeTable) assign(columns []storeColumn, r *storedRow, args schema.Args) string {
	list := make([]string, len(columns))
	for i, c := range columns {
		args[c.name] = t.value(c, r)
		list[i] = c.name + " = :" + c.name
	}
	return strings.Join(list, ", ")
}

// scanInto returns the destinations that read the columns into r.
func scanInto(columns []storeColumn, r *storedRow) []any {
	dest := make([]any, len(columns))
	for i, c := range columns {
		dest[i] = c.field(r)
		if c.kind == bytesColumn || c.kind == flagColumn || c.kind == nullZeroColumn {
			dest[i] = convertedField{dest[i]}
		}
	}
	return dest
}

// convertedField scans a column whose type differs from that of its field.
type convertedField struct{ field any }

func (f convertedField) Scan(src any) error {
	if field, ok := f.field.(*string); ok {
		var text sql.NullString
		err := text.Scan(src)
		*field = text.String
		return err
	}
	var number sql.NullInt64
	err := number.Scan(src)
	switch field := f.field.(type) {
	case *bool:
		*field = number.Int64 != 0
	case *int64:
		*field = number.Int64
	}
	return err
}
