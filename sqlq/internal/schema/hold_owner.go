package schema

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file links a message to the hold that it has created with Unique.For, so that erasing the message can
// delete the hold. The key alone would not do: once the period has ended or was released, a later message holds
// the same key. Both rows therefore store one random token.

// HoldHeader has the token in a hold. In its message, the token is followed by the hold's URL-escaped group and
// by its key, each after a space. In the record of an outbox, it is the id of the hold. Handlers and listings do
// not see it.
const HoldHeader = "x-settle-hold"

// CanOwnHolds reports whether statements may write [HoldHeader] to a hold. A column that the database restricts
// is left alone, so that no message is rejected because of that header.
func CanOwnHolds(ctx context.Context, ex driver.Execer, l *Layout) (bool, error) {
	if !SupportsHolds(l) || !l.Has(RoleHeaders) || l.Column(RoleHeaders).ReadOnly {
		return false, nil
	}
	restricts, err := l.d.RestrictsUpdate(ctx, ex, l, l.Headers)
	return !restricts, err
}

// OwnedHoldRow is like [HoldRow], with the headers :hold_headers.
func OwnedHoldRow(l *Layout) *Insertion {
	row := HoldRow(l)
	row.Owner = l.Q(RoleHeaders)
	row.Add(row.Owner, l.In(RoleHeaders, ":hold_headers"))
	return row
}

// OwnerValue returns the value of the column that [Insertion].Owner names.
func (i *Insertion) OwnerValue() string { return i.Values[slices.Index(i.Columns, i.Owner)] }

// OwnHold sets the headers in v that link the message m to its hold. If the column is too short for
// the link, it keeps the message's headers, gives the hold none, and returns false.
func (l *Layout) OwnHold(v *Values, m settle.Message) bool {
	token := NewID()
	linked, fits := l.headersWith(m, HoldHeader, token+" "+url.PathEscape(v.Unique.Group)+" "+v.Unique.Key)
	if !fits {
		v.Unique.Headers = "{}"
		return false
	}
	v.Headers = linked
	v.Unique.Headers = fmt.Sprintf("{%q:%q}", HoldHeader, token)
	return true
}

// DeleteOwnedHolds deletes the holds that still belong to some messages. links are the values of their
// [HoldHeader]. It deletes by id, because MySQL would lock the index gap around a key that is absent.
func (l *Layout) DeleteOwnedHolds(ctx context.Context, tx driver.Execer, links []string) error {
	if len(links) == 0 || !SupportsHolds(l) || !l.Has(RoleHeaders) {
		return nil
	}
	owned := l.d.Header(l.Column(RoleHeaders), l.Q(RoleHeaders), HoldHeader) + " = :key"
	statements, err := CompileAll(l, []string{
		fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s AND %s", l.Out(RoleID, "t"), l.Ref(), l.HasKey(":hold_group"), owned),
		fmt.Sprintf("DELETE FROM %s WHERE %s = %s AND %s", l.Ref(), l.Q(RoleID), l.In(RoleID, ":id"), owned),
	})
	if err != nil {
		return err
	}
	find, remove := statements[0], statements[1]
	var reads, writes []driver.Step
	for _, link := range links {
		token, rest, _ := strings.Cut(link, " ")
		escaped, key, _ := strings.Cut(rest, " ")
		group, err := url.PathUnescape(escaped)
		if err != nil || l.Misfit(RoleGroup, group) != nil || l.Misfit(RoleUnique, key) != nil { // settle has not written it for this table
			continue
		}
		vs := &Values{Key: token, Unique: &UniqueKey{Key: key, Group: group}, Now: time.Now().UnixMicro()}
		reads = append(reads, driver.Step{SQL: find.SQL, Args: find.Args(vs), Rows: func(rows driver.Rows) error {
			if !rows.Next() {
				return nil
			}
			err := rows.Scan(&vs.ID)
			writes = append(writes, driver.Step{SQL: remove.SQL, Args: remove.Args(vs)})
			return err
		}})
	}
	if len(reads) == 0 {
		return nil
	}
	if err := tx.Batch(ctx, reads); err != nil || len(writes) == 0 {
		return err
	}
	return tx.Batch(ctx, writes)
}
