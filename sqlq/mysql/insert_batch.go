package mysql

import (
	"context"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file inserts many rows with one INSERT ... VALUES statement.

// SetRules implements schema.Dialect. Only InnoDB is known to undo a whole statement that fails,
// and to give its rows consecutive ids. A BEFORE INSERT trigger could change those ids, and they are
// irregular if auto_increment_offset exceeds auto_increment_increment.
//
// A foreign key, a trigger or a unique index can make one row wait for another transaction. The
// shortest lock timeout is a second, which is too long for a shared transaction.
func (dialect) SetRules(ctx context.Context, db driver.Execer, l *schema.Layout) (schema.SetRules, error) {
	home := databaseOf(l)
	rows, err := db.Query(ctx, `SELECT CAST(@@max_allowed_packet AS SIGNED), @@auto_increment_offset <= @@auto_increment_increment,
		(SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND ENGINE = 'InnoDB'),
		(SELECT COUNT(*) FROM information_schema.KEY_COLUMN_USAGE WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND REFERENCED_TABLE_NAME IS NOT NULL),
		(SELECT COUNT(*) FROM information_schema.TABLE_CONSTRAINTS WHERE TABLE_SCHEMA = COALESCE(?, DATABASE()) AND TABLE_NAME = ? AND CONSTRAINT_TYPE = 'CHECK' AND CONSTRAINT_NAME <> ?) + COUNT(*),
		COUNT(NULLIF(EVENT_MANIPULATION, 'UPDATE')), COUNT(NULLIF(EVENT_MANIPULATION = 'INSERT' AND ACTION_TIMING = 'BEFORE', 0)) FROM information_schema.TRIGGERS
		WHERE EVENT_OBJECT_SCHEMA = COALESCE(?, DATABASE()) AND EVENT_OBJECT_TABLE = ? AND EVENT_MANIPULATION <> 'DELETE'`,
		home, l.Name, home, l.Name, home, l.Name, l.Headers, home, l.Name) // MariaDB's JSON column has a CHECK with its name
	if err != nil {
		return schema.SetRules{}, err
	}
	var packet, regularIDs, innoDB, foreignKeys, checksAndTriggers, triggers, beforeTriggers int
	if rows.Next() {
		err = rows.Scan(&packet, &regularIDs, &innoDB, &foreignKeys, &checksAndTriggers, &triggers, &beforeTriggers)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || innoDB == 0 {
		return schema.SetRules{Limit: "each message needs its own INSERT and each call its own commit, because the table is not InnoDB"}, err
	}
	indexes, err := indexesOf(ctx, db, l.Place(), l.Name)
	// The text is a few times the size of the values.
	rules := schema.SetRules{Rows: 1000, Bytes: min(packet/8, maxText/2), KeyIndex: keyIndex(l, indexes), Reserves: true}
	rules.Keys = rules.KeyIndex != ""
	if err == nil && triggers == 0 && !seesTriggers(ctx, db, l.Place(), l.Name) {
		rules.Limit = "calls share no commits and Enqueue inserts one row at a time, because the account cannot see the table's triggers; grant it TRIGGER on the table"
		return rules, nil
	}
	rules.IDs = beforeTriggers == 0 && regularIDs == 1
	rules.Shares = foreignKeys+triggers == 0 && !slices.ContainsFunc(indexes, func(x foundIndex) bool { return mayConflict(l, x) })
	rules.Plain = rules.Shares && checksAndTriggers == 0
	if !rules.Shares {
		rules.Limit = "calls share no commits, because the table has an INSERT trigger, a foreign key or a custom unique index"
	}
	return rules, err
}

// mayConflict reports whether an index can make a row with a new id and no unique key wait for
// another transaction.
func mayConflict(l *schema.Layout, x foundIndex) bool {
	return x.unique && !slices.ContainsFunc(x.columns, func(c foundColumn) bool {
		return c.name != "" && (strings.EqualFold(c.name, l.ID) || strings.EqualFold(c.name, l.Unique))
	})
}

// CompileSet implements schema.Dialect.
func (d dialect) CompileSet(l *schema.Layout, row *schema.Insertion, form schema.SetForm) *schema.Set {
	if form.Keyed {
		return d.compileKeyedSet(l, row, form)
	}
	tuple, names := schema.ReplaceParams("("+strings.Join(row.Values, ", ")+")", func(string) string { return "?" })
	pieces := parseTemplate(tuple).pieces
	text := row.Head() + " VALUES ?"
	if form.IDs {
		text = "DO LAST_INSERT_ID(0);\n" + text + ";\n" + selectSetIDs
	}
	return &schema.Set{Names: names, Steps: func(rows schema.SetRows) []driver.Step {
		step := driver.Step{SQL: text, Args: []any{tuples{pieces, rows}}}
		if form.IDs {
			step.Rows = func(found driver.Rows) error { return readSetIDs(found, rows) }
		}
		return []driver.Step{step}
	}}
}

// selectSetIDs is the query that readSetIDs reads.
const selectSetIDs = "SELECT LAST_INSERT_ID(), @@auto_increment_increment"

// readSetIDs derives the id of each row from that of the first. InnoDB reserves the ids of a
// statement together if it knows the number of rows, in every innodb_autoinc_lock_mode.
func readSetIDs(found driver.Rows, rows schema.SetRows) error {
	var first, increment uint64
	if !found.Next() {
		return nil
	}
	if err := found.Scan(&first, &increment); err != nil || first == 0 { // 0: the column is not AUTO_INCREMENT
		return err
	}
	for i := range rows.Len {
		rows.Report(i, schema.OnceDone, idValue(first+uint64(i)*increment))
	}
	return nil
}

// idValue returns an id as a query would, or nil for 0.
func idValue(id uint64) any {
	switch {
	case id == 0:
		return nil
	case id > math.MaxInt64:
		return id
	}
	return int64(id)
}

// StepsWithID returns steps that run an INSERT of one row and report its id. Unlike
// LAST_INSERT_ID(), the server's reply also has an id that a trigger has set.
func (dialect) StepsWithID(insert driver.Step, report func(id any)) []driver.Step {
	insert.InsertID = func(id uint64) { report(idValue(id)) }
	return []driver.Step{{SQL: "DO LAST_INSERT_ID(0)"}, insert} // or the reply may repeat an earlier id
}

// tuples is an argument that stands for all rows after VALUES.
type tuples struct {
	pieces []string // the text around the values of one row
	rows   schema.SetRows
}

func (t tuples) writeTo(b *builder) error {
	start := len(b.out)
	for row := range t.rows.Len {
		if row == 1 { // assume that the other rows are about as long as the first
			b.out = slices.Grow(b.out, min((len(b.out)-start+8)*t.rows.Len, maxText))
		}
		if row > 0 {
			b.write(",")
		}
		b.write(t.pieces[0])
		for param, piece := range t.pieces[1:] {
			if err := b.value(t.rows.Value(row, param)); err != nil {
				return err
			}
			b.write(piece)
		}
	}
	return nil
}
