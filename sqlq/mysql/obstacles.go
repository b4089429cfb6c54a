package mysql

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// This file looks for what stands in the way of claims and settlements: rights, triggers, foreign keys to the table, unique indexes.

// denied reports whether the user may not ask that.
func denied(err error) bool {
	switch number(err) {
	case erDatabaseDenied, erCommandDenied, erColumnDenied, erNoPrivilege:
		return true
	}
	return false
}

// each runs a query, and scans its rows into the same values, one after the other. What the user may not ask has no rows.
func (k *look) each(ctx context.Context, into []any, row func(), query string, args ...any) error {
	rows, err := k.c.Query(ctx, query, args...)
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

// schema is the database of the table as a parameter; nil: the session's.
func (k *look) schema() any {
	if k.l.Place() == "" {
		return nil
	}
	return k.l.Place()
}

// triggers warns of each trigger that runs for the queue's changes. The server lists only the
// triggers that the account may see.
func (k *look) triggers(ctx context.Context) error {
	var name, event string
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		if table == "" {
			continue
		}
		tell := func() {
			if ours := table == k.l.Name; ours && (event == "UPDATE" || event == "DELETE" && k.l.Deletes()) || !ours && event == "INSERT" {
				k.weak = append(k.weak, k.l.Triggered(k.source, fmt.Sprintf("%q of table %s", name, table), "may reject or undo a change"))
			}
		}
		if err := k.each(ctx, []any{&name, &event}, tell, `SELECT TRIGGER_NAME, EVENT_MANIPULATION FROM information_schema.TRIGGERS
			WHERE EVENT_OBJECT_SCHEMA = COALESCE(?, DATABASE()) AND EVENT_OBJECT_TABLE = ? ORDER BY TRIGGER_NAME`, k.schema(), table); err != nil {
			return err
		}
	}
	return nil
}

// references tells who refers to rows that an ack deletes, or to others that go with them. MariaDB opens each table of a database to find out, so it is asked
// about that of the queue alone, and not for long.
func (k *look) references(ctx context.Context) error {
	if !k.l.Deletes() {
		return nil
	}
	before, of := "", ""
	if k.server.mariadb() {
		before, of = "SET STATEMENT max_statement_time = 1 FOR ", "CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) AND "
	}
	args := []any{k.schema(), k.schema()}
	if of != "" {
		args = append(args, k.schema())
	}
	type key struct {
		table, name, parent string
		follows, beside     bool // a deletion; in the same database
	}
	var one key
	var all []key
	err := k.each(ctx, []any{&one.table, &one.name, &one.parent, &one.follows, &one.beside}, func() { all = append(all, one) },
		before+`SELECT TABLE_NAME, CONSTRAINT_NAME, REFERENCED_TABLE_NAME, DELETE_RULE = 'CASCADE', CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) FROM information_schema.REFERENTIAL_CONSTRAINTS
		WHERE `+of+`UNIQUE_CONSTRAINT_SCHEMA = COALESCE(?, DATABASE()) AND DELETE_RULE <> 'SET NULL' ORDER BY 1, 2`, args...)
	if number(err) == erStatementTimeout {
		return nil
	}
	var who []string
	for gone, i := []string{k.l.Name}, 0; i < len(gone); i++ {
		for _, f := range all {
			switch {
			case !strings.EqualFold(f.parent, gone[i]):
			case !f.follows:
				who = append(who, fmt.Sprintf("foreign key %s of table %s", f.name, f.table))
			case f.beside && !slices.Contains(gone, f.table):
				gone = append(gone, f.table)
			}
		}
	}
	if len(who) > 0 {
		k.weak = append(k.weak, k.l.Referred(k.source, who))
	}
	return err
}

// uniques tells of indexes that let a dead letter collide with another.
func (k *look) uniques(ctx context.Context) error {
	for _, table := range []string{k.l.Name, k.l.DeadName()} {
		if table == "" {
			continue
		}
		found, err := indexesOf(ctx, k.c, k.l.Place(), table)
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
				k.weak = append(k.weak, k.l.Collides(k.source, x.name, columns, table != k.l.Name)...)
			}
		}
	}
	return nil
}
