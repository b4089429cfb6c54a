package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file builds the SQL for unique keys. There is only one writer, so it can check for the key
// before it inserts. ON CONFLICT would fail on a connection that has not yet seen an index that
// another has just created.

// Once implements engine.Dialect. The hold is inserted last, so that it never exists without its
// message.
func (dialect) Once(l *engine.Layout, row, hold *engine.Insertion) []string {
	return keyedInsert(l, row, hold, false)
}

// OnceReturning is Once with the row id as a second column.
func (dialect) OnceReturning(l *engine.Layout, row, hold *engine.Insertion) []string {
	return keyedInsert(l, row, hold, true)
}

// RowReturning inserts a row and returns its id.
func (dialect) RowReturning(l *engine.Layout, row *engine.Insertion) []string {
	return []string{fmt.Sprintf("%s RETURNING %d, %s", row.Row(), engine.OnceDone, l.Q(engine.RoleID))}
}

// ReturnsID reports that RETURNING works for an id of any type.
func (dialect) ReturnsID(engine.Column) bool { return true }

func keyedInsert(l *engine.Layout, row, hold *engine.Insertion, withID bool) []string {
	result := func(group string) string {
		return fmt.Sprintf("SELECT CASE WHEN changes() > 0 THEN %d ELSE coalesce((SELECT %s FROM %s AS t WHERE %s), %d) END",
			engine.OnceDone, l.KeyResult(), l.Ref(), l.HasKey(group), engine.OnceKeptOut)
	}
	var id, newID, noID string
	if withID {
		id = ", (" + selectHolder(l, ":group") + ")"
		newID = " RETURNING NULL, " + l.Q(engine.RoleID)
		noID = ", NULL"
	}
	if hold == nil {
		return []string{row.Select("WHERE NOT EXISTS (" + selectHolder(l, ":group") + ")"), result(":group") + id}
	}
	return []string{
		fmt.Sprintf("DELETE FROM %s WHERE %s = (%s AND %s <= :now)", l.Ref(), l.Q(engine.RoleID), selectHolder(l, ":hold_group"), l.Q(engine.RoleRetryAfter)),
		row.Select("WHERE NOT EXISTS ("+selectHolder(l, ":hold_group")+")") + newID,
		hold.Select("WHERE changes() > 0"),
		result(":hold_group") + noID,
	}
}

// OnceWaiting inserts a row whose key is held only while it waits. The first statement takes the
// write lock.
func (dialect) OnceWaiting(l *engine.Layout, row *engine.Insertion, waits func(string) string, replace string) []string {
	id := l.Q(engine.RoleID)
	holder := selectHolder(l, ":group")
	existing := fmt.Sprintf("SELECT %d, %s FROM (%s)", engine.OnceThere, id, holder)
	if replace != "" {
		existing = fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s = (%s) RETURNING %d, %[3]s", l.Ref(), replace, id, holder, engine.OnceThere)
	}
	return []string{
		fmt.Sprintf("UPDATE %s SET %s = :superseded WHERE %s = (%s) AND NOT %s", l.Ref(), l.Q(engine.RoleUnique), id, holder, waits("")),
		existing,
		fmt.Sprintf("%s RETURNING %d, %s", row.Select("WHERE NOT EXISTS ("+holder+")"), engine.OnceDone, id),
	}
}

// selectHolder returns a query for the id of the row that has the key.
func selectHolder(l *engine.Layout, group string) string {
	text := fmt.Sprintf("SELECT %s FROM %s WHERE %s = :unique", l.Q(engine.RoleID), l.Ref(), l.Q(engine.RoleUnique))
	if l.Has(engine.RoleGroup) {
		text += fmt.Sprintf(" AND %s = %s", l.Q(engine.RoleGroup), group)
	}
	return text
}

// KeepsApart implements engine.Dialect.
func (dialect) KeepsApart(ctx context.Context, db engine.Execer, l *engine.Layout) (bool, error) {
	var in any
	if l.Place() != "" {
		in = l.Place()
	}
	rows, err := db.Query(ctx, `SELECT i.name, coalesce(c.name, '') FROM pragma_index_list(?1, ?2) AS i JOIN pragma_index_info(i.name, ?2) AS c WHERE i."unique"`, l.Name, in)
	if err != nil {
		return false, err
	}
	of := make(map[string][]string)
	for rows.Next() {
		var index, column string
		if err := rows.Scan(&index, &column); err != nil {
			return false, errors.Join(err, rows.Close())
		}
		of[index] = append(of[index], quote(column))
	}
	kept := false
	want := slices.Sorted(slices.Values(l.KeyColumns()))
	for _, columns := range of {
		slices.Sort(columns)
		kept = kept || slices.Equal(columns, want)
	}
	return kept, errors.Join(rows.Err(), rows.Close())
}

// Expire implements engine.Dialect.
func (dialect) Expire(l *engine.Layout) string {
	id := l.Q(engine.RoleID)
	return fmt.Sprintf("DELETE FROM %s WHERE %s IN (SELECT %s FROM %s WHERE %s = :hold_group AND %s IS NOT NULL AND %s <= :now LIMIT :limit)",
		l.Ref(), id, id, l.Ref(), l.Q(engine.RoleGroup), l.Q(engine.RoleUnique), l.Q(engine.RoleRetryAfter))
}
