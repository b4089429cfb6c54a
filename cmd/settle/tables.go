package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// tables is a database with a table of queues. A queue is a value in the table's Group column, and so is a place of dead letters.
// A table without such a column is one queue, and its dead letters are in another table.
type tables struct {
	db    *engine.Database
	table sqlq.Table
	named map[string]string // columns that the user names, by their role
	found bool              // table has the columns that the database has
	end   func() error

	unexplained error                            // why job states may be wrong; set by read
	say         func(format string, args ...any) // warns about unexplained; nil if the caller rejects it
}

// outboxPrefix begins the place that is what an outbox set aside; the name of its table follows.
const outboxPrefix = "outbox:"

// tablePrefix begins the place that is another table.
const tablePrefix = "table:"

// deadSuffix is what dead letters are called by, behind the name of their queue, wherever this project names them.
const deadSuffix = ".dead"

// tableNotFound is the Reason of the error for a missing queue table.
const tableNotFound = "table not found"

// errUnexplained follows the warning about [tables].unexplained in a command that changes rows.
var errUnexplained = misused("nothing was changed; name the table's columns with -column")

func openTables(kind, address, table string, named map[string]string) (server, error) {
	t, err := namedTable(table, named)
	if err != nil {
		return nil, err
	}
	db, end, err := database(kind, address)
	if err != nil {
		return nil, err
	}
	return &tables{db: db, table: t, named: named, end: end}, nil
}

// roles are the columns of a table by the fields of sqlq.Table.
func roles(t *sqlq.Table) map[string]*string {
	return map[string]*string{
		"ID": &t.ID, "Payload": &t.Payload, "Group": &t.Group, "Attempt": &t.Attempt, "RetryAfter": &t.RetryAfter, "LockedUntil": &t.LockedUntil,
		"ProcessedAt": &t.ProcessedAt, "Priority": &t.Priority, "Headers": &t.Headers, "Key": &t.Key, "Cause": &t.Cause, "CreatedAt": &t.CreatedAt, "Unique": &t.Unique, "ExpiresAt": &t.ExpiresAt,
		"Snoozes": &t.Snoozes,
	}
}

// namedTable is the recommended table with the columns that the user names in the place of its own.
func namedTable(name string, named map[string]string) (sqlq.Table, error) {
	t := sqlq.Standard(name, "queue")
	t.Schema, t.Name = splitName(name)
	all := roles(&t)
	for role, column := range named {
		if all[role] == nil {
			return t, misused("-column %s=%s: unknown field %q; the fields are %s", role, column, role, strings.Join(slices.Sorted(maps.Keys(all)), ", "))
		}
		*all[role] = column
	}
	return t, nil
}

// read asks the database which of the recommended columns the table has, and those two that one adds to them.
func (t *tables) read(ctx context.Context) error {
	if t.found {
		return nil
	}
	source := fmt.Sprintf("%s: table %q", t.db.Dialect.Name(), t.table.Name)
	columns, err := t.db.Dialect.Found(ctx, t.db.DB, t.table.Schema, t.table.Name)
	switch {
	case err != nil:
		return t.db.Dialect.Explain(source, fmt.Errorf("reading its columns: %w", err))
	case len(columns) == 0:
		return &settle.ConfigError{Source: source, Reason: tableNotFound, Fix: "name it with -table, or create it with the SQL from settle init"}
	}
	if _, asked := t.named["ProcessedAt"]; !asked {
		t.table.ProcessedAt = cmp.Or(t.table.ProcessedAt, "processed_at")
	}
	t.table.Priority = cmp.Or(t.table.Priority, "priority")
	all := roles(&t.table)
	for _, role := range slices.Sorted(maps.Keys(all)) {
		column := all[role]
		there := slices.ContainsFunc(columns, func(c engine.Column) bool { return c.Name == *column })
		if _, asked := t.named[role]; there || asked {
			continue
		}
		if role == "ID" || role == "Payload" {
			return &settle.ConfigError{Source: source, Setting: role, Reason: fmt.Sprintf("column %q not found", *column), Fix: "name the column with -column " + role + "=NAME"}
		}
		*column = ""
	}
	if t.table.LockedUntil == "" {
		t.table.Form = sqlq.AdvisoryLock{Key: "{" + t.table.ID + "}"} // a lease needs that column, and the command claims nothing
	}
	if t.found, t.unexplained = true, t.unknownTime(source, columns); t.unexplained != nil && t.say != nil {
		t.say("warning: %v", t.unexplained)
	}
	return nil
}

// unknownTime returns an error if the table lacks a column that a job's state depends on, and has a
// time column without a role, which may be that column under another name.
func (t *tables) unknownTime(source string, columns []engine.Column) error {
	all := roles(&t.table)
	known := slices.Collect(maps.Values(all))
	for _, role := range []string{"RetryAfter", "LockedUntil", "ProcessedAt"} {
		if _, asked := t.named[role]; asked || *all[role] != "" {
			continue
		}
		for _, c := range columns {
			isTime := c.Kind == engine.KindTime || c.Kind == engine.KindInteger && t.db.Dialect.Name() == kindSQLite
			if isTime && !c.ReadOnly && (!c.NotNull || role == "RetryAfter") && !slices.ContainsFunc(known, func(name *string) bool { return *name == c.Name }) {
				return misused("%s: column %q has no known role, so job states may be wrong; if it is the %s column, add -column %[3]s=%[2]s; if the table has none, add -column %[3]s=", source, c.Name, role)
			}
		}
	}
	return nil
}

// queue returns the queue of that name, which need not have a row yet.
func (t *tables) queue(ctx context.Context, name string) (*engine.Queue, error) {
	if err := t.read(ctx); err != nil {
		return nil, err
	}
	table := t.table
	table.GroupValue = name
	if table.Group == "" {
		if table.GroupValue = ""; name != table.Name {
			return nil, misused("unknown queue %q: table %q has no Group column, so it holds one queue with the name of the table; if it has one, add -column Group=NAME", name, table.Name)
		}
	}
	return engine.NewQueue(t.db, table), nil
}

func (t *tables) dead(ctx context.Context, place, from string) (deadletter.Queue, error) {
	if name, ok := strings.CutPrefix(place, outboxPrefix); ok {
		return t.outbox(name).DeadLetters(), nil
	}
	if err := t.read(ctx); err != nil {
		return nil, err
	}
	home := from
	if t.table.Group == "" {
		home = t.table.Name
	} else if before, ok := strings.CutSuffix(place, deadSuffix); ok && home == "" {
		home = before
	}
	if home == "" && strings.HasPrefix(place, tablePrefix) {
		return nil, misused("a dead-letter table can hold several queues; add -from QUEUE")
	}
	q, err := t.queue(ctx, cmp.Or(home, unknownOrigin))
	if err != nil {
		return nil, err
	}
	if home == "" {
		return &homeless{q.DeadLetters(place), fmt.Sprintf("%s: table %q: dead letters %q", t.db.Dialect.Name(), t.table.Name, place)}, nil
	}
	return q.DeadLetters(place), nil
}

// mixes implements [server]. A row that changed its group does not say which it had.
func (t *tables) mixes(place string) bool {
	return strings.HasPrefix(place, outboxPrefix) || t.table.Group != "" && strings.HasPrefix(place, tablePrefix)
}

// outbox is the one in the recommended table of that name, or SCHEMA.NAME.
func (t *tables) outbox(name string) *outbox.Box {
	table := outbox.Standard(name)
	table.Schema, table.Name = splitName(name)
	return outbox.New(t, table, outbox.Options{Logger: slog.New(slog.DiscardHandler)})
}

// Database implements [outbox.DB].
func (t *tables) Database() *engine.Database { return t.db }

func (t *tables) messages(ctx context.Context, queue string) (deadletter.Queue, error) {
	q, err := t.queue(ctx, queue)
	if err != nil {
		return nil, err
	}
	return q.DeadLetters(queue), nil
}

// queueNames implements [lister]. Listing may scan the table, so it first looks for a row of like.
func (t *tables) queueNames(ctx context.Context, like string) ([]string, error) {
	if t.table.Group == "" {
		return nil, nil
	}
	q, err := t.queue(ctx, like)
	if err != nil {
		return nil, err
	}
	rows, err := look(ctx, q.DeadLetters(like), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}, Limit: 1, Preview: 1})
	if err == nil && len(rows) > 0 {
		return []string{like}, nil
	}
	return q.QueueNames(ctx)
}

func (t *tables) depth(ctx context.Context, queue, dead string) (settle.Depth, error) {
	q, err := t.queue(ctx, queue)
	if err != nil {
		return settle.Depth{}, err
	}
	return q.Depth(ctx, dead)
}

func (t *tables) publisher(ctx context.Context, queue string) (settle.Publisher, error) {
	return t.queue(ctx, queue)
}

func (t *tables) close() { _ = t.end() }

// homeless are dead letters of which nobody knows where they came from: a row that changed its group does not say.
type homeless struct {
	deadletter.Queue
	name string
}

// unknownOrigin stands in for the queue of homeless dead letters. Nothing is written to it.
const unknownOrigin = "(unknown)"

// Name implements [deadletter.Queue].
func (h *homeless) Name() string { return h.name }

// CanEdit implements [deadletter.Editor].
func (h *homeless) CanEdit() bool { return deadletter.CanEdit(h.Queue) }

// Walk implements [deadletter.Queue].
func (h *homeless) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	return h.Queue.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		l.Source, l.To = "", ""
		action := visit(l)
		if action == deadletter.ActionSendBack && l.To == "" {
			query.Tell(l, errors.New("original queue unknown; add -from QUEUE"))
			return deadletter.ActionKeep
		}
		return action
	})
}
