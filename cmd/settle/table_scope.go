package main

import (
	"cmp"
	"context"
	"os"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/tableprefix"
	"github.com/settlemq/settle/sqlq/control"
)

// tableScope selects the tables of one service. It holds -schema and -table-prefix, which correspond
// to Table.Schema and TablePrefix in app.Config.
type tableScope struct{ schema, prefix string }

func scopeOf(cmd *cli.Command) tableScope {
	return tableScope{schema: cmd.String("schema"), prefix: cmd.String("table-prefix")}
}

// checkScope validates -schema and -table-prefix before any command runs.
func checkScope(ctx context.Context, cmd *cli.Command) (context.Context, error) {
	scope := scopeOf(cmd)
	if err := misplacedURL(scope.schema, scope.prefix); err != nil {
		return ctx, err
	}
	if err := tableprefix.Check(scope.prefix); err != nil {
		return ctx, usageErrorf("-table-prefix %w; write a prefix such as billing_, or use -schema", err)
	}
	if strings.Contains(scope.schema, ".") {
		return ctx, usageErrorf("-schema %q has a dot; write only the schema, and name the table with -table", scope.schema)
	}
	return ctx, nil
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
func queueTable(cmd *cli.Command) string {
	return scopeOf(cmd).apply(cmd.String("table"), defaultTable)
}

// controlTable returns the actual name of the table in -control-table.
func controlTable(cmd *cli.Command) string {
	return scopeOf(cmd).apply(cmd.String("control-table"), control.DefaultTable)
}

// repeatedScopeFlags is like [repeatedFlags], for -schema and -table-prefix.
func repeatedScopeFlags(cmd *cli.Command) (flags string) {
	scope := scopeOf(cmd)
	if scope.schema != os.Getenv("SETTLE_SCHEMA") {
		flags = " -schema " + shellQuote(scope.schema)
	}
	if scope.prefix != os.Getenv("SETTLE_TABLE_PREFIX") {
		flags += " -table-prefix " + shellQuote(scope.prefix)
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
