package schema

import (
	"context"
	"fmt"
	"slices"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file undoes a replacement whose message is cancelled or deleted. Its predecessor gets the key back, and
// is then retried like any other message instead of being dropped.

// ReturnKeys gives the unique keys of messages that tx has removed from a group to their latest predecessors.
// It runs no statement unless one of the keys is set.
func (l *Layout) ReturnKeys(ctx context.Context, tx driver.Execer, group string, keys ...string) error {
	removed := make(map[string]string) // the keys by the prefix of their predecessors
	for _, key := range keys {
		if key != "" && !IsPredecessorKey(key) {
			removed[PredecessorPrefix(key)] = key
		}
	}
	if len(removed) == 0 || !MarksPredecessors(l) {
		return nil
	}
	order := "t." + l.Q(RoleID)
	if l.Has(RoleCreatedAt) {
		order = "t." + l.Q(RoleCreatedAt) + ", " + order
	}
	statements, err := CompileAll(l, []string{
		fmt.Sprintf("SELECT %s, %s FROM %s AS t WHERE %s AND %s ORDER BY %s", l.Out(RoleID, "t"), l.Out(RoleUnique, "t"), l.Ref(), l.isPredecessor(), l.Mine(""), order),
		fmt.Sprintf("SELECT 1 FROM %s AS t WHERE %s", l.Ref(), l.HasKey(":group")),
		fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s = %s AND %[2]s = %[6]s", l.Ref(), l.Q(RoleUnique), l.In(RoleUnique, ":unique"),
			l.Q(RoleID), l.In(RoleID, ":id"), l.In(RoleUnique, ":superseded")),
	})
	if err != nil {
		return err
	}
	list := statements[0]
	taken := statements[1]
	give := statements[2]
	var predecessors []*Values
	err = tx.Batch(ctx, []driver.Step{{SQL: list.SQL, Args: list.Args(&Values{Group: group}), Rows: func(rows driver.Rows) error {
		for rows.Next() {
			var id any
			var mark string
			if err := rows.Scan(&id, &mark); err != nil {
				return err
			}
			if key, ok := removed[PredecessorPrefix(mark)]; ok && IsPredecessorKey(mark) {
				predecessors = append(predecessors, &Values{ID: id, Group: group, Unique: &UniqueKey{Key: key, Superseded: mark}})
			}
		}
		return rows.Err()
	}}})
	if err != nil {
		return err
	}
	// The key is taken once a later predecessor has got it, or if a custom statement has left it in the removed
	// row. A predecessor that has ended since it was listed no longer has its mark, so the next one is tried.
	for _, vs := range slices.Backward(predecessors) {
		isTaken, err := driver.QueryOne(ctx, tx, taken.SQL, taken.Args(vs), new(int))
		if err == nil && !isTaken {
			_, err = give.Exec(ctx, tx, vs)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
