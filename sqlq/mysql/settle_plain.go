package mysql

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file implements schema.PlainSettler. Many needs two joins with a JSON_TABLE, because an UPDATE
// cannot return its rows.

// AllOrNone checks the count on the server, so that the COMMIT can follow in the same round trip. Only a
// stored program can signal an error, so the check causes an overflow: ~0 is the largest integer.
func (d dialect) AllOrNone(l *schema.Layout, c schema.Change, condition string) string {
	const check = "SET @settle_matched = ~0 + (ROW_COUNT() <> :limit)"
	return d.WriteByID(l, c.Set, l.Q(schema.RoleID)+" IN :ids AND "+condition) + ";\n" + check
}

// WriteByID implements schema.IDWriter.
func (dialect) WriteByID(l *schema.Layout, set []string, condition string) string {
	if len(set) > 0 {
		return fmt.Sprintf("UPDATE %s SET %s WHERE %s", byID(l), strings.Join(set, ", "), condition)
	}
	name, table := deleteTarget(l, "t")
	return fmt.Sprintf("DELETE %s FROM %s WHERE %s", name, table+idHint(l), condition)
}

// TableByID implements schema.IDWriter.
func (dialect) TableByID(l *schema.Layout) string { return byID(l) }

// MatchedFewer reports whether err is an overflow.
func (dialect) MatchedFewer(err error) bool { return errorNumber(err) == erDataOutOfRange }

// ByID returns the value that all rows have, or else a CASE expression.
func (dialect) ByID(l *schema.Layout, ids, values []any) any {
	if slices.ContainsFunc(values, func(v any) bool { return !reflect.DeepEqual(v, values[0]) }) {
		return caseByID{l.Q(schema.RoleID), ids, values}
	}
	return values[0]
}

// caseByID is an argument that has values[i] in the row whose column has the value ids[i].
type caseByID struct {
	column      string
	ids, values []any
}

func (c caseByID) writeTo(b *builder) error {
	b.write("CASE " + c.column)
	for i, id := range c.ids {
		if err := b.interleave([]string{" WHEN ", " THEN ", ""}, []any{id, c.values[i]}); err != nil {
			return err
		}
	}
	b.write(" END")
	return nil
}

// MayHaveTriggers is also true if the account cannot see the table's triggers.
func (dialect) MayHaveTriggers(ctx context.Context, db driver.Execer, l *schema.Layout) (found bool, err error) {
	err = eachTrigger(ctx, db, l, l.Name, func(_, event string) { found = found || event != "INSERT" })
	return found || !seesTriggers(ctx, db, l.Place(), l.Name), err
}
