package mysql

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file checks for triggers, foreign keys and unique indexes that can make claims or settlements
// fail.

// denied reports whether err means that the user lacks a privilege.
func denied(err error) bool {
	switch errorNumber(err) {
	case erDatabaseDenied, erCommandDenied, erColumnDenied, erNoPrivilege:
		return true
	}
	return false
}

// eachRow runs a query. For each row, it scans into the given values and calls row. A query that the
// user may not run has no rows.
func (k *checker) eachRow(ctx context.Context, into []any, row func(), query string, args ...any) error {
	return eachRow(ctx, sharedQueries{k.c}, into, row, query, args...)
}

// eachRow is [checker.eachRow] on any connection or pool.
func eachRow(ctx context.Context, db driver.Execer, into []any, row func(), query string, args ...any) error {
	rows, err := db.Query(ctx, query, args...)
	if denied(err) {
		return nil
	}
	if err != nil {
		return err
	}
	for rows.Next() {
		if err := rows.Scan(into...); err != nil {
			return errors.Join(err, rows.Close())
		}
		row()
	}
	return errors.Join(rows.Err(), rows.Close())
}

// databaseOf returns the table's database as a parameter, or nil for the session's database.
func databaseOf(l *schema.Layout) any {
	if l.Place() == "" {
		return nil
	}
	return l.Place()
}

// checkTriggers warns of each trigger that runs for the queue's changes. The server lists only the
// triggers that the account may see.
func (k *checker) checkTriggers(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		if table == "" {
			continue
		}
		report := func(name, event string) {
			if ours := table == k.l.Name; ours && (event == "UPDATE" || event == "DELETE" && k.l.Deletes()) || !ours && event == "INSERT" {
				k.warnings = append(k.warnings, k.l.Triggered(k.source, fmt.Sprintf("%q of table %s", name, table), "may reject or undo a change"))
			}
		}
		if err := eachTrigger(ctx, sharedQueries{k.c}, k.l, table, report); err != nil {
			return err
		}
	}
	return nil
}

// eachTrigger calls found for each trigger of a table.
func eachTrigger(ctx context.Context, db driver.Execer, l *schema.Layout, table string, found func(name, event string)) error {
	var name, event string
	return eachRow(ctx, db, []any{&name, &event}, func() { found(name, event) }, `SELECT TRIGGER_NAME, EVENT_MANIPULATION FROM information_schema.TRIGGERS
		WHERE EVENT_OBJECT_SCHEMA = COALESCE(?, DATABASE()) AND EVENT_OBJECT_TABLE = ? ORDER BY TRIGGER_NAME`, databaseOf(l), table)
}

// checkForeignKeys warns of foreign keys to rows that an ack deletes, directly or by cascade. MariaDB
// opens every table of a database to answer, so it is asked only about the queue's database, with a
// time limit.
func (k *checker) checkForeignKeys(ctx context.Context) error {
	if !k.l.Deletes() {
		return nil
	}
	before := ""
	of := ""
	if k.vars.mariadb() {
		before = "SET STATEMENT max_statement_time = 1 FOR "
		of = "CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) AND "
	}
	args := []any{databaseOf(k.l), databaseOf(k.l)}
	if of != "" {
		args = append(args, databaseOf(k.l))
	}
	type key struct {
		table, name, parent  string
		cascades, sameSchema bool
	}
	var one key
	var all []key
	err := k.eachRow(ctx, []any{&one.table, &one.name, &one.parent, &one.cascades, &one.sameSchema}, func() { all = append(all, one) },
		before+`SELECT TABLE_NAME, CONSTRAINT_NAME, REFERENCED_TABLE_NAME, DELETE_RULE = 'CASCADE', CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) FROM information_schema.REFERENTIAL_CONSTRAINTS
		WHERE `+of+`UNIQUE_CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) AND DELETE_RULE <> 'SET NULL' ORDER BY 1, 2`, args...)
	if errorNumber(err) == erStatementTimeout {
		return nil
	}
	var blockers []string
	deleted := []string{k.l.Name}
	for i := 0; i < len(deleted); i++ {
		for _, f := range all {
			switch {
			case !strings.EqualFold(f.parent, deleted[i]):
			case !f.cascades:
				blockers = append(blockers, fmt.Sprintf("foreign key %s of table %s", f.name, f.table))
			case f.sameSchema && !slices.Contains(deleted, f.table):
				deleted = append(deleted, f.table)
			}
		}
	}
	if len(blockers) > 0 {
		k.warnings = append(k.warnings, k.l.Referred(k.source, blockers))
	}
	return err
}

// checkUniqueIndexes warns of indexes on which two dead letters can collide.
func (k *checker) checkUniqueIndexes(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		if table == "" {
			continue
		}
		found, err := indexesOf(ctx, sharedQueries{k.c}, k.l.Place(), table)
		if err != nil {
			if denied(err) {
				continue
			}
			return err
		}
		for _, x := range found {
			var columns []string
			for _, c := range x.columns {
				columns = append(columns, c.name)
			}
			if x.unique {
				k.warnings = append(k.warnings, k.l.Collides(k.source, x.name, columns, table != k.l.Name)...)
			}
		}
	}
	return nil
}
