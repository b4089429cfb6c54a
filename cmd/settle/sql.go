package main

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// sqlBackend implements server for a database with a queue table. Each value of the table's Group
// column is a queue or a dead-letter queue. A table without that column is a single queue, whose dead
// letters are in another table.
type sqlBackend struct {
	db          *engine.Database
	scope       tableScope
	table       sqlq.Table
	columnNames map[string]string // column names from -column, by role
	loaded      bool              // table has been matched to the database's columns
	closeDB     func() error
	shared      waiting.Shared // set by loadShared

	roleErr error                            // why job states may be wrong; set by loadColumns
	warn    func(format string, args ...any) // warns about roleErr; nil if the caller rejects it
}

// outboxPrefix, followed by a table name, names the dead letters of an outbox.
const outboxPrefix = "outbox:"

// deadSuffix, appended to a queue's name, is the conventional name of its dead-letter queue.
const deadSuffix = action.DeadSuffix

// tableNotFound is the Reason of the error for a missing queue table.
const tableNotFound = "table not found"

// otherTableFix is the fix for a table that has the name of the queue table by coincidence.
const otherTableFix = "if it is your application's table, name the queue table with -table-prefix or -table"

// errUnknownRole follows the warning about sqlBackend.roleErr in a command that changes rows.
var errUnknownRole = usageErrorf("nothing was changed; name the table's columns with -column")

func openSQL(kind, address, table string, named map[string]string) (server, error) {
	t, err := namedTable(table, named)
	if err != nil {
		return nil, err
	}
	db, end, err := openEngine(kind, address)
	if err != nil {
		return nil, err
	}
	return &sqlBackend{db: db, table: t, columnNames: named, closeDB: end}, nil
}

// roles returns pointers to the column names in t, keyed by their field names.
func roles(t *sqlq.Table) map[string]*string {
	return map[string]*string{
		"ID": &t.ID, "Payload": &t.Payload, "Group": &t.Group, "Attempt": &t.Attempt, "RetryAfter": &t.RetryAfter, "LockedUntil": &t.LockedUntil,
		"ProcessedAt": &t.ProcessedAt, "Priority": &t.Priority, "Headers": &t.Headers, "Key": &t.Key, "Cause": &t.Cause, "CreatedAt": &t.CreatedAt, "Unique": &t.Unique, "ExpiresAt": &t.ExpiresAt,
		"Snoozes": &t.Snoozes, "FinalState": &t.FinalState, "History": &t.History, "Result": &t.Result, "Progress": &t.Progress, "Steps": &t.Steps, "Batch": &t.Batch,
	}
}

// namedTable returns the standard table with the column names from -column applied.
func namedTable(name string, named map[string]string) (sqlq.Table, error) {
	return withColumns(sqlq.Standard(name, "queue"), named)
}

// withColumns splits the table's name from its schema, and applies the column names from -column.
func withColumns(t sqlq.Table, named map[string]string) (sqlq.Table, error) {
	t.Schema, t.Name = splitName(t.Name)
	all := roles(&t)
	for role, column := range named {
		if all[role] == nil {
			return t, usageErrorf("-column %s=%s: unknown field %q; the fields are %s", role, column, role, strings.Join(slices.Sorted(maps.Keys(all)), ", "))
		}
		*all[role] = column
	}
	return t, nil
}

// loadColumns asks the database, once, which of the standard columns the table has. It also looks for
// the additional columns of [sqlq.Jobs].
func (t *sqlBackend) loadColumns(ctx context.Context) error {
	if t.loaded {
		return nil
	}
	source := fmt.Sprintf("%s: table %q", t.db.Dialect.Name(), t.table.Name)
	columns, err := t.db.Dialect.Found(ctx, t.db.DB, t.table.Schema, t.table.Name)
	switch {
	case err != nil:
		return t.db.Dialect.Explain(source, fmt.Errorf("reading its columns: %w", err))
	case len(columns) == 0:
		return &settle.ConfigError{Source: source, Reason: tableNotFound, Fix: "name it with -table, -table-prefix or -schema, or create it with settle migrate or the SQL from settle init -tables queue"}
	}
	all := roles(&t.table)
	preset := roles(new(sqlq.Jobs("", "")))
	for _, role := range slices.Sorted(maps.Keys(all)) {
		column := all[role]
		if _, asked := t.columnNames[role]; !asked {
			*column = cmp.Or(*column, *preset[role])
		}
		there := slices.ContainsFunc(columns, func(c engine.Column) bool { return c.Name == *column })
		if _, asked := t.columnNames[role]; there || asked {
			continue
		}
		if role == "ID" || role == "Payload" {
			return &settle.ConfigError{Source: source, Setting: role, Reason: fmt.Sprintf("column %q not found", *column), Fix: "name the column with -column " + role + "=NAME; " + otherTableFix}
		}
		*column = ""
	}
	if slices.Contains([]string{t.table.LockedUntil, t.table.Attempt, t.table.ProcessedAt, t.table.FinalState, t.table.History, t.table.Result, t.table.Progress}, "") {
		// The table has no job record, so a column such as result is the application's own.
		t.table.FinalState = ""
		t.table.History = ""
		t.table.Result = ""
		t.table.Progress = ""
		t.table.Steps = ""
		t.table.Batch = ""
	}
	if t.table.LockedUntil == "" {
		// A lease needs that column, and the command claims nothing.
		t.table.Form = sqlq.AdvisoryLock{Key: "{" + t.table.ID + "}"}
	}
	t.loaded = true
	t.warnIfForeign(source)
	t.checkTimeColumns(ctx, source, columns)
	return nil
}

// warnIfForeign warns of a table that has the default name, but not the usual columns. It may still be a
// custom queue table.
func (t *sqlBackend) warnIfForeign(source string) {
	isUsual := t.table.Attempt != "" && t.table.RetryAfter != "" && t.table.LockedUntil != ""
	if isUsual || t.table.Name != defaultTable || len(t.columnNames) > 0 || t.warn == nil {
		return
	}
	t.warn("warning: %s lacks the columns of a standard queue table; %s; otherwise describe it with -column", source, otherTableFix)
}

// queue returns the queue of that name, which need not have a row yet.
func (t *sqlBackend) queue(ctx context.Context, name string) (*engine.Queue, error) {
	if err := t.loadColumns(ctx); err != nil {
		return nil, err
	}
	table := t.table
	table.GroupValue = name
	if table.Group == "" {
		table.GroupValue = ""
		if name != table.Name {
			return nil, usageErrorf("unknown queue %q: table %q has no Group column, so it holds one queue with the name of the table; if it has one, add -column Group=NAME", name, table.Name)
		}
	}
	return engine.NewQueue(t.db, table), nil
}

func (t *sqlBackend) dead(ctx context.Context, dlq, from string) (deadletter.Queue, error) {
	if name, ok := strings.CutPrefix(dlq, outboxPrefix); ok {
		return t.outbox(name).DeadLetters(), nil
	}
	if err := t.loadColumns(ctx); err != nil {
		return nil, err
	}
	origin := from
	if t.table.Group == "" {
		origin = t.table.Name
	} else if before, ok := strings.CutSuffix(dlq, deadSuffix); ok && origin == "" {
		origin = before
	}
	if origin == "" && strings.HasPrefix(dlq, tableprefix.DeadLetter) {
		return nil, usageErrorf("a dead-letter table can hold several queues; add -from QUEUE")
	}
	q, err := t.queue(ctx, cmp.Or(origin, action.UnknownOrigin))
	if err != nil {
		return nil, err
	}
	if origin == "" || origin == action.UnknownOrigin {
		return action.WithoutOrigin(q.DeadLetters(dlq), fmt.Sprintf("%s: table %q: dead letters %q", t.db.Dialect.Name(), t.table.Name, dlq)), nil
	}
	return q.DeadLetters(dlq), nil
}

// recordsOrigin implements [server]. A row that was moved to another group may not record its old
// one.
func (t *sqlBackend) recordsOrigin(dlq string) bool {
	return strings.HasPrefix(dlq, outboxPrefix) || t.table.Group != "" && strings.HasPrefix(dlq, tableprefix.DeadLetter)
}

// outbox returns the outbox in the standard table NAME or SCHEMA.NAME.
func (t *sqlBackend) outbox(name string) *outbox.Box {
	table := outbox.Standard(name)
	table.Schema, table.Name = splitName(t.scope.qualify(name))
	return outbox.New(t, table, outbox.Options{Logger: slog.New(slog.DiscardHandler)})
}

// Database implements [outbox.DB].
func (t *sqlBackend) Database() *engine.Database { return t.db }

func (t *sqlBackend) messages(ctx context.Context, queue string) (deadletter.Queue, error) {
	q, err := t.queue(ctx, queue)
	if err != nil {
		return nil, err
	}
	return q.DeadLetters(queue), nil
}

// queueNames implements [lister]. Listing may scan the table, so it first looks for a row of like.
func (t *sqlBackend) queueNames(ctx context.Context, like string) ([]string, error) {
	if t.table.Group == "" {
		return nil, nil
	}
	q, err := t.queue(ctx, like)
	if err != nil {
		return nil, err
	}
	rows, err := collect(ctx, q.DeadLetters(like), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}, Limit: 1, Preview: 1})
	if err == nil && len(rows) > 0 {
		return []string{like}, nil
	}
	return q.QueueNames(ctx)
}

func (t *sqlBackend) depth(ctx context.Context, queue, dead string) (settle.Depth, error) {
	q, err := t.queue(ctx, queue)
	if err != nil {
		return settle.Depth{}, err
	}
	return q.Depth(ctx, dead)
}

func (t *sqlBackend) publisher(ctx context.Context, queue string) (settle.Publisher, error) {
	return t.queue(ctx, queue)
}

func (t *sqlBackend) close() { _ = t.closeDB() }
