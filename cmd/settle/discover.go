package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// This file finds the queue tables, outboxes and schedule tables of a database by their columns.

// columnQueries return the table and column names of the schema in their parameter. If that is empty,
// they read the connection's default schemas.
var columnQueries = map[string]string{
	kindSQLite: `SELECT t.name, c.name FROM sqlite_master AS t, pragma_table_info(t.name) AS c
		WHERE t.type = 'table' AND t.sql NOT LIKE 'CREATE VIRTUAL%' AND ?1 IN ('', 'main')`,
	kindPostgres: `SELECT t.relname::text, c.attname::text FROM pg_class AS t JOIN pg_attribute AS c ON c.attrelid = t.oid
		WHERE t.relkind IN ('r', 'p') AND NOT t.relispartition AND c.attnum > 0 AND NOT c.attisdropped
		AND has_table_privilege(t.oid, 'SELECT') AND CASE $1::text WHEN '' THEN pg_table_is_visible(t.oid)
			ELSE t.relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = $1::text) END`,
	kindMySQL: `SELECT TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = COALESCE(NULLIF(?, ''), DATABASE())`,
}

// deadTableSuffix ends the name of a queue table's dead-letter table.
const deadTableSuffix = "_dead"

// inventory lists the tables of a [tableScope] that have the standard columns, sorted by name.
type inventory struct {
	queues, outboxes, schedules []string
	stores                      []string // of stored schedules
	controls                    []string // of every prefix, without the schema
}

func (t *sqlBackend) discover(ctx context.Context) (found inventory, err error) {
	kind := t.db.Dialect.Name()
	columns := make(map[string][]string)
	rows, err := t.db.DB.Query(ctx, columnQueries[kind], t.scope.schema)
	if err == nil {
		for err == nil && rows.Next() {
			var table, column string
			err = rows.Scan(&table, &column)
			columns[table] = append(columns[table], column)
		}
		err = errors.Join(err, rows.Err(), rows.Close())
	}
	if err != nil {
		return found, t.db.Dialect.Explain(kind, fmt.Errorf("listing tables: %w", err))
	}
	has := func(table string, names ...string) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return !slices.Contains(columns[table], name) })
	}
	isQueue := func(table string) bool { return has(table, "id", "payload", "attempt", "retry_after", "locked_until") }
	for _, table := range slices.Sorted(maps.Keys(columns)) {
		owner, isDead := strings.CutSuffix(table, deadTableSuffix)
		name := t.scope.qualify(table)
		switch {
		case strings.Contains(table, "."): // it would be read as SCHEMA.TABLE
		case has(table, "parent", "id", "revision", "expires_at", "state"):
			found.controls = append(found.controls, table)
		case !strings.HasPrefix(table, t.scope.prefix):
		case has(table, "id", "name", "payload") && has(table+"_relay", "id"):
			found.outboxes = append(found.outboxes, name)
		case has(table, "entry", "last_at"):
			found.schedules = append(found.schedules, name)
		case has(table, "schedule_name", "next_instants", "job_options"):
			found.stores = append(found.stores, name)
		case isQueue(table) && (!isDead || !isQueue(owner)):
			found.queues = append(found.queues, name)
		}
	}
	return found, nil
}

// splitName splits SCHEMA.TABLE. The schema is optional.
func splitName(name string) (schema, table string) {
	if schema, table, both := strings.Cut(name, "."); both {
		return schema, table
	}
	return "", name
}

// openDatabase is like open, for a command that needs a database. limit is the hint that the error
// gives for a broker.
func (s *shell) openDatabase(limit string) (*sqlBackend, error) {
	srv, err := s.open()
	if err != nil {
		return nil, err
	}
	t, ok := srv.(*sqlBackend)
	if !ok {
		srv.close()
		return nil, usageErrorf("this command needs a database, but -url names a broker; %s", limit)
	}
	return t, nil
}

// browser returns the queue table. If it does not exist, the error names the tables that do.
func (t *sqlBackend) browser(ctx context.Context) (sqlq.Browser, error) {
	err := t.loadColumns(ctx)
	if missing, ok := errors.AsType[*settle.ConfigError](err); ok && missing.Reason == tableNotFound {
		if found, _ := t.discover(ctx); len(found.queues) > 0 {
			missing.Fix = "set -table-prefix, or set -table to one of: " + strings.Join(found.queues, ", ")
		}
	}
	if err != nil {
		return nil, err
	}
	t.table.FIFO = t.isFIFO(ctx)
	q, err := t.queue(ctx, t.table.Name) // any queue of the table
	if err != nil {
		return nil, err
	}
	dead := q.Table()
	dead.Name += deadTableSuffix
	if columns, err := t.db.Dialect.Found(ctx, t.db.DB, dead.Schema, dead.Name); err == nil && len(columns) > 0 {
		return withDeadTable{q, engine.NewQueue(t.db, dead)}, nil
	}
	return q, nil
}

// isFIFO reports whether the table has the index of running rows that only FIFO queues need. Cancelling
// a running job there must wait for its handler, or the next job of its key would start early.
func (t *sqlBackend) isFIFO(ctx context.Context) bool {
	fifo := t.table
	fifo.FIFO = true
	if fifo.Priority != "" || fifo.LockedUntil == "" {
		return false
	}
	l, err := t.db.Layout(ctx, t.db.DB, fifo, "")
	if err != nil {
		return false
	}
	for _, i := range l.Indexes() {
		if i.Suffix != "held" {
			continue
		}
		if there, _, err := t.db.Dialect.Indexed(ctx, t.db.DB, l, &i); there && err == nil {
			return true
		}
	}
	return false
}

// withDeadTable is a queue table that has a dead-letter table.
type withDeadTable struct {
	*engine.Queue
	dead *engine.Queue
}

// Queues implements [sqlq.Browser]. It adds the queues that have rows in the dead-letter table.
func (w withDeadTable) Queues(ctx context.Context) ([]sqlq.TableQueue, error) {
	all, err := w.Queue.Queues(ctx)
	if err != nil {
		return nil, err
	}
	failed, err := w.dead.Queues(ctx)
	if errors.As(err, new(*settle.ConfigError)) { // the table has other columns, so the name is a coincidence
		return all, nil
	}
	for _, q := range failed {
		i, found := slices.BinarySearchFunc(all, q.Name, func(q sqlq.TableQueue, name string) int { return cmp.Compare(q.Name, name) })
		if !found {
			all = slices.Insert(all, i, sqlq.TableQueue{Name: q.Name})
		}
		all[i].DeadLetter = cmp.Or(all[i].DeadLetter, tableprefix.DeadLetter+w.dead.Table().Name)
	}
	return all, err
}
