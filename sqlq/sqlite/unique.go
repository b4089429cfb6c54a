package sqlite

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file builds the SQL for unique keys. There is only one writer, so it can check for the key
// before it inserts. ON CONFLICT would fail on a connection that has not yet seen an index that
// another has just created.

// Once implements schema.Dialect. The hold is inserted last, so that it never exists without its
// message.
func (dialect) Once(l *schema.Layout, row, hold *schema.Insertion) []string {
	return keyedInsert(l, row, hold, false)
}

// OnceReturning is Once with the row id as a second column.
func (dialect) OnceReturning(l *schema.Layout, row, hold *schema.Insertion) []string {
	return keyedInsert(l, row, hold, true)
}

// RowReturning inserts a row and returns its id.
func (dialect) RowReturning(l *schema.Layout, row *schema.Insertion) []string {
	return []string{fmt.Sprintf("%s RETURNING %d, %s", row.Row(), schema.OnceDone, l.Q(schema.RoleID))}
}

// ReturnsID reports that RETURNING works for an id of any type.
func (dialect) ReturnsID(schema.Column) bool { return true }

func keyedInsert(l *schema.Layout, row, hold *schema.Insertion, withID bool) []string {
	result := func(group string) string {
		return fmt.Sprintf("SELECT CASE WHEN changes() > 0 THEN %d ELSE coalesce((SELECT %s FROM %s AS t WHERE %s), %d) END",
			schema.OnceDone, l.KeyResult(), l.Ref(), l.HasKey(group), schema.OnceKeptOut)
	}
	var id, newID, noID string
	if withID {
		id = ", (" + selectHolder(l, ":group") + ")"
		newID = " RETURNING NULL, " + l.Q(schema.RoleID)
		noID = ", NULL"
	}
	if hold == nil {
		return []string{row.Select("WHERE NOT EXISTS (" + selectHolder(l, ":group") + ")"), result(":group") + id}
	}
	return []string{
		fmt.Sprintf("DELETE FROM %s WHERE %s = (%s AND %s <= :now)", l.Ref(), l.Q(schema.RoleID), selectHolder(l, ":hold_group"), l.Q(schema.RoleRetryAfter)),
		row.Select("WHERE NOT EXISTS ("+selectHolder(l, ":hold_group")+")") + newID,
		hold.Select("WHERE changes() > 0"),
		result(":hold_group") + noID,
	}
}

// OnceWaiting inserts a row whose key is held only while it waits. The first statement takes the
// write lock.
func (dialect) OnceWaiting(l *schema.Layout, row *schema.Insertion, waits func(string) string, replace string) []string {
	id := l.Q(schema.RoleID)
	holder := selectHolder(l, ":group")
	existing := fmt.Sprintf("SELECT %d, %s FROM (%s)", schema.OnceThere, id, holder)
	if replace != "" {
		existing = fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s = (%s) RETURNING %d, %[3]s", l.Ref(), replace, id, holder, schema.OnceThere)
	}
	return []string{
		fmt.Sprintf("UPDATE %s SET %s = :superseded WHERE %s = (%s) AND NOT %s", l.Ref(), l.Q(schema.RoleUnique), id, holder, waits("")),
		existing,
		fmt.Sprintf("%s RETURNING %d, %s", row.Select("WHERE NOT EXISTS ("+holder+")"), schema.OnceDone, id),
	}
}

// selectHolder returns a query for the id of the row that has the key.
func selectHolder(l *schema.Layout, group string) string {
	text := fmt.Sprintf("SELECT %s FROM %s WHERE %s = :unique", l.Q(schema.RoleID), l.Ref(), l.Q(schema.RoleUnique))
	if l.Has(schema.RoleGroup) {
		text += fmt.Sprintf(" AND %s = %s", l.Q(schema.RoleGroup), group)
	}
	return text
}

// KeepsApart implements schema.Dialect.
func (dialect) KeepsApart(ctx context.Context, db driver.Execer, l *schema.Layout) (bool, error) {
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

// Expire implements schema.Dialect.
func (dialect) Expire(l *schema.Layout) string {
	id := l.Q(schema.RoleID)
	return fmt.Sprintf("DELETE FROM %s WHERE %s IN (SELECT %s FROM %s WHERE %s = :hold_group AND %s IS NOT NULL AND %s <= :now LIMIT :limit)",
		l.Ref(), id, id, l.Ref(), l.Q(schema.RoleGroup), l.Q(schema.RoleUnique), l.Q(schema.RoleRetryAfter))
}
