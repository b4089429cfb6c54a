package sqlite

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file handles times that other programs store as text, such as CURRENT_TIMESTAMP. SQLite accepts
// text in an INTEGER column and sorts it after every number, so such a row would never become due.

// maxInteger is less than any text.
const maxInteger = "9223372036854775807"

// textMicros converts a text in one of SQLite's time formats. Its result is NULL for any other text.
func textMicros(text string) string {
	return "CAST(round(unixepoch(" + text + ", 'subsec') * 1000) AS INTEGER) * 1000"
}

// selectTextDue selects expr from the queue's rows whose RetryAfter is text. They are at the end of
// each priority in the claim index.
func selectTextDue(l *schema.Layout, expr string) string {
	text := where(l.Mine("t"), "t."+l.Q(schema.RoleRetryAfter)+" > "+maxInteger)
	if !l.Has(schema.RolePriority) {
		return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", expr, l.Ref(), text)
	}
	return fmt.Sprintf("%sSELECT %s FROM settle_levels AS v CROSS JOIN %s AS t WHERE %s AND likelihood(t.%s IS v.p, 0.001)",
		levels(l), expr, l.Ref(), text, l.Q(schema.RolePriority))
}

// ConvertTimes implements schema.TimeConverter.
func (d dialect) ConvertTimes(ctx context.Context, db driver.Execer, l *schema.Layout, run driver.Run) (invalid, err error) {
	id := l.Q(schema.RoleID)
	due := l.Q(schema.RoleRetryAfter)
	micros := textMicros("t." + due)
	query, args, err := schema.CompileFor(d, l, selectTextDue(l, fmt.Sprintf("count(%s), min(iif(%[1]s IS NULL, quote(t.%s), NULL))", micros, id)))
	if err != nil {
		return nil, err
	}
	rows, err := db.Query(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	var convertible int
	var invalidID *string
	if rows.Next() {
		err = rows.Scan(&convertible, &invalidID)
	}
	if invalidID != nil {
		invalid = fmt.Errorf("column %q of row %s contains text that is not a time, so the row never becomes due; store microseconds since 1970", l.RetryAfter, *invalidID)
	}
	if err = errors.Join(err, rows.Err(), rows.Close()); err != nil || convertible == 0 {
		return invalid, err
	}
	update, args, err := schema.CompileFor(d, l, fmt.Sprintf("UPDATE %s SET %s = %s WHERE %s IN (%s AND %s IS NOT NULL)",
		l.Ref(), due, textMicros(due), id, selectTextDue(l, "t."+id), micros))
	if err != nil {
		return invalid, err
	}
	return invalid, run(ctx, func(ex driver.Execer) error {
		_, err := ex.Exec(context.WithoutCancel(ctx), update, args...) // an interrupt would roll back other work in the transaction
		return err
	})
}
