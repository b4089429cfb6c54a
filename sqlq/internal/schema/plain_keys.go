package schema

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jobkey"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// A table may have the unique key of a typed job in its plain form (see [jobkey.Unescape]), which can also be a
// key of another type. A message names its type in a header, but a hold does not. New holds therefore have this
// attempt, and only the others count for an escaped key.
const holdAttempt = "2"

// PlainKey returns the plain form of an escaped job key, and the name of its type. It reports false
// for any other key. An outbox stores the quoted destination and a space before each key.
func PlainKey(stored string) (plain, name string, ok bool) {
	key := stored
	if destination, err := strconv.QuotedPrefix(stored); err == nil {
		key = strings.TrimPrefix(stored, destination+" ")
	}
	if name, ok = jobkey.Name(key); !ok {
		return "", "", false
	}
	plain, _ = jobkey.Unescape(name, key)
	return strings.TrimSuffix(stored, key) + plain, name, true
}

// EarlierHold returns the condition that the hold t lacks [holdAttempt], so that its key may be the plain form of
// an escaped one. The table must have an Attempt column.
func EarlierHold(l *Layout) string {
	return fmt.Sprintf("COALESCE(t.%s, 1) <> %s", l.Q(RoleAttempt), holdAttempt)
}

// AdoptPlainKeys returns msgs with the plain form of each escaped job key that the table has in
// that form. stored returns the group and the column's value for a key of a message. msgs
// is not changed, and no query runs unless a type's name has a colon.
func (l *Layout) AdoptPlainKeys(ctx context.Context, ex driver.Execer, msgs []settle.Message, stored func(m *settle.Message, key string) (group, value string)) ([]settle.Message, error) {
	var steps []driver.Step
	var adopted []settle.Message
	for i := range msgs {
		m := &msgs[i]
		if m.Unique.Key == "" || m.Unique.Scope == settle.UniqueWhileKept {
			continue
		}
		plain, escaped := jobkey.Unescape(m.Type, m.Unique.Key)
		if !escaped {
			continue
		}
		group, key := stored(m, plain)
		var text string
		if m.Unique.For > 0 && SupportsHolds(l) && l.Has(RoleAttempt) {
			group = HoldGroup(group)
			text = fmt.Sprintf("SELECT NULL FROM %s AS t WHERE %s AND t.%s > %s AND %s",
				l.Ref(), l.HasKey(":group"), l.Q(RoleRetryAfter), l.d.Now(l.Column(RoleRetryAfter)), EarlierHold(l))
		} else if m.Unique.For == 0 && l.Has(RoleUnique) && l.Has(RoleHeaders) {
			text = fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", l.Out(RoleHeaders, "t"), l.Ref(), l.HasKey(":group"))
		}
		if text == "" || l.Misfit(RoleGroup, group) != nil || l.Misfit(RoleUnique, key) != nil {
			continue
		}
		sql, args, err := Bind(l.d, text, Args{"group": group, "unique": key, "now": time.Now().UnixMicro()})
		if err != nil {
			return nil, err
		}
		steps = append(steps, driver.Step{SQL: sql, Args: args, Rows: func(rows driver.Rows) error {
			if !rows.Next() {
				return nil
			}
			var headers []byte
			err := rows.Scan(&headers)
			if h, _ := StoredHeaders(headers); m.Unique.For > 0 || h[settle.HeaderType] == m.Type {
				adopted[i].Unique.Key = plain
			}
			return err
		}})
	}
	if len(steps) == 0 {
		return msgs, nil
	}
	adopted = slices.Clone(msgs)
	return adopted, ex.Batch(ctx, steps)
}
