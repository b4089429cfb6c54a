package main

import (
	"cmp"
	"os"
	"strings"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq/control"
)

// tableScope selects the tables of one service. It holds -schema and -table-prefix, which correspond
// to Table.Schema and TablePrefix in app.Config.
type tableScope struct{ schema, prefix string }

// check validates -schema and -table-prefix.
func (s tableScope) check() error {
	if err := tableprefix.Check(s.prefix); err != nil {
		return usageErrorf("-table-prefix %w; write a prefix such as billing_, or use -schema", err)
	}
	if strings.Contains(s.schema, ".") {
		return usageErrorf("-schema %q has a dot; write only the schema, and name the table with -table", s.schema)
	}
	return nil
}

// qualify adds the schema to a table name that has none.
func (s tableScope) qualify(name string) string {
	if s.schema == "" || strings.Contains(name, ".") {
		return name
	}
	return s.schema + "." + name
}

// apply adds the prefix and the schema to TABLE or SCHEMA.TABLE, as an app does.
func (s tableScope) apply(name, defaultName string) string {
	_, table := splitName(name)
	if table == "" { // the command reports the invalid name
		return name
	}
	return s.qualify(strings.TrimSuffix(name, table) + tableprefix.Apply(s.prefix, table, defaultName))
}

// queueTable returns the actual name of the table in -table.
func (g target) queueTable() string {
	return g.scope.apply(g.table, defaultTable)
}

// controlTable returns the actual name of the table in -control-table.
func (g target) controlTable() string {
	return g.scope.apply(g.control, control.DefaultTable)
}

// repeatedFlags is like [target.repeatedFlags], for -schema and -table-prefix.
func (s tableScope) repeatedFlags() (flags string) {
	if s.schema != os.Getenv("SETTLE_SCHEMA") {
		flags = " -schema " + shellQuote(s.schema)
	}
	if s.prefix != os.Getenv("SETTLE_TABLE_PREFIX") {
		flags += " -table-prefix " + shellQuote(s.prefix)
	}
	return flags
}

// warnOfSplitSchema warns if only the job table of a set has a schema. An app looks for its schedule
// and control tables in the schema of its job table.
func (s *shell) warnOfSplitSchema(items []*tableItem) {
	var schema string
	var outside []string
	for _, item := range items {
		itemSchema, _ := splitName(item.name)
		switch {
		case item.kind == "queue":
			schema = cmp.Or(schema, itemSchema)
		case itemSchema == "" && (item.kind == "schedule" || item.kind == "control"):
			outside = append(outside, item.name)
		}
	}
	if schema != "" && len(outside) > 0 {
		s.note("warning: the job table is in schema %q, but not %s; an app with that Table.Schema looks for them there, so pass -schema %s",
			schema, strings.Join(outside, " and "), shellQuote(schema))
	}
}
