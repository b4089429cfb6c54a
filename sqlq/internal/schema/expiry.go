package schema

import (
	"context"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file has the SQL for Message.Expires. The database's clock decides when a row expires, and a row
// that has stored a step does not expire.

// Expired returns the condition that a row's expiry has passed. It is never NULL.
func Expired(l *Layout, prefix string) string {
	return fmt.Sprintf("((%s%s <= %s) IS TRUE)", prefix, l.Q(RoleExpiresAt), l.d.Now(l.Column(RoleExpiresAt)))
}

// expiryQuery returns a query for the rows in :among: the id, the database's time in the terms of the
// expiry, and whether the row has stored a step. The expiry itself follows if the claim is custom, and
// may therefore omit it.
func (l *Layout) expiryQuery() string {
	if !l.Has(RoleExpiresAt) {
		return ""
	}
	expires := l.Column(RoleExpiresAt)
	resumed := "0"
	if l.Has(RoleSteps) {
		resumed = "CASE WHEN " + HasFinishedStep(l, "t.") + " THEN 1 ELSE 0 END"
	}
	fields := fmt.Sprintf("%s, %s, %s", l.Out(RoleID, "t"), l.d.Out(RoleExpiresAt, expires, l.d.Now(expires)), resumed)
	if l.Statements.Claim != "" {
		fields += ", " + l.Out(RoleExpiresAt, "t")
	}
	return fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", fields, l.Ref(), l.Among("t"))
}

// LosesKey returns the condition that a row no longer holds its unique key: it has expired, is not running
// and has stored no step. It is never NULL. It is empty if the table has no expiry, or does not show which
// rows are running.
func (l *Layout) LosesKey() string {
	leased := LeaseOf(&l.Table) > 0
	if !l.Has(RoleExpiresAt) || l.Locked() || !leased && (!l.Has(RoleAttempt) || !l.Has(RoleRetryAfter)) {
		return ""
	}
	condition := fmt.Sprintf("%s AND (%s) IS NOT TRUE", Expired(l, ""), MayRun(l, leased))
	if l.Has(RoleSteps) {
		condition += " AND NOT " + HasFinishedStep(l, "")
	}
	return "(" + condition + ")"
}

// HoldsKey is [Layout.HasKey] for :group, without a row that meets [Layout.LosesKey].
func (l *Layout) HoldsKey() string {
	if loses := l.LosesKey(); loses != "" {
		return l.HasKey(":group") + " AND NOT " + loses
	}
	return l.HasKey(":group")
}

// KeyResult returns the result of [Dialect.Once] for the row that has the key.
func (l *Layout) KeyResult() string {
	if loses := l.LosesKey(); loses != "" {
		return fmt.Sprintf("CASE WHEN %s THEN %d ELSE %d END", loses, OnceExpired, OnceThere)
	}
	return fmt.Sprint(OnceThere)
}

// A StoredKey is a unique key as the table stores it.
type StoredKey struct{ Group, Key string }

// FreeExpiredKeys takes the keys from the rows that meet [Layout.LosesKey]. It reads first, because an
// UPDATE needs a privilege, and on MySQL would lock the gap of an absent key.
func (l *Layout) FreeExpiredKeys(ctx context.Context, ex driver.Execer, keys ...StoredKey) error {
	if len(keys) == 0 || !l.Has(RoleUnique) { // the usual case, which must not pay for building the condition
		return nil
	}
	loses := l.LosesKey()
	if loses == "" {
		return nil
	}
	where := " WHERE " + l.HasKey(":group") + " AND " + loses
	statements, err := CompileAll(l, []string{
		"SELECT 1 FROM " + l.Ref() + " AS t" + where,
		"UPDATE " + l.Ref() + " AS t SET " + l.Q(RoleUnique) + " = NULL" + where,
	})
	if err != nil {
		return err
	}
	find, free := statements[0], statements[1]
	var reads, writes []driver.Step
	for _, k := range keys {
		vs := &Values{Group: k.Group, Unique: &UniqueKey{Key: k.Key}, Now: time.Now().UnixMicro()}
		reads = append(reads, driver.Step{SQL: find.SQL, Args: find.Args(vs), Rows: func(rows driver.Rows) error {
			if rows.Next() {
				writes = append(writes, driver.Step{SQL: free.SQL, Args: free.Args(vs)})
			}
			return nil
		}})
	}
	if err := ex.Batch(ctx, reads); err != nil || len(writes) == 0 {
		return err
	}
	return ex.Batch(ctx, writes)
}

// PrepareKeys applies [Layout.AdoptPlainKeys]. If there are several messages, it then calls
// [Layout.FreeExpiredKeys] for those that expire, because a second pass would change their order.
func (l *Layout) PrepareKeys(ctx context.Context, ex driver.Execer, msgs []settle.Message, stored func(m *settle.Message, key string) (group, value string)) ([]settle.Message, error) {
	msgs, err := l.AdoptPlainKeys(ctx, ex, msgs, stored)
	if err != nil || len(msgs) == 1 {
		return msgs, err
	}
	var keys []StoredKey
	for i := range msgs {
		if m := &msgs[i]; m.Expires > 0 && m.Unique.Key != "" && m.Unique.For == 0 {
			group, key := stored(m, m.Unique.Key)
			if l.Misfit(RoleGroup, group) == nil && l.Misfit(RoleUnique, key) == nil {
				keys = append(keys, StoredKey{group, key})
			}
		}
	}
	return msgs, l.FreeExpiredKeys(ctx, ex, keys...)
}
