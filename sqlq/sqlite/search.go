package sqlite

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/keylookup"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file narrows a search for jobs in SQL.

// MayEqual lists each storage class that is read as the value. It excludes other declared types, such as
// DATE, because drivers convert their values.
func (dialect) MayEqual(c schema.Column, ref, param, _ string) string {
	switch {
	case textAffinity(c.Type):
		return fmt.Sprintf("%s IN (%s, CAST(%[2]s AS BLOB))", ref, param)
	case c.Type == "", c.Kind != schema.KindOther:
		return fmt.Sprintf("%s IN (%s, CAST(%[2]s AS BLOB), CAST(%[2]s AS NUMERIC))", ref, param)
	}
	return ""
}

// MayHaveHeader searches the text, which need not be valid JSON.
func (dialect) MayHaveHeader(_ schema.Column, ref, _, param string) string {
	return fmt.Sprintf("(instr(%s, %s) > 0 OR instr(%[1]s, char(92)) > 0)", ref, param)
}

// PayloadContains is NULL in a UTF-16 database, where functions would misread a blob.
func (dialect) PayloadContains(_ schema.Column, ref, param string, withoutDots bool) string {
	return fmt.Sprintf("instr(%s, %s) > 0", schema.WithoutDots("CASE WHEN octet_length('a') = 1 THEN "+ref+" END", withoutDots), param)
}

// HasPrefix avoids LIKE. If an index has that operator, a connection with PRAGMA case_sensitive_like cannot read
// the database.
func (dialect) HasPrefix(ref, prefix string) string { return ref + " GLOB '" + prefix + "*'" }

// WalkedCompleted needs no hint.
func (dialect) WalkedCompleted(l *schema.Layout) string { return l.Ref() + " AS t" }

// KeyLookups asks the planner, because the catalog does not show whether an index has the collation of its
// column, or what a partial index omits.
func (dialect) KeyLookups(ctx context.Context, ex driver.Execer, l *schema.Layout) (found keylookup.Indexes, err error) {
	if l.Has(schema.RoleKey) {
		found.ByKey, err = indexedBy(ctx, ex, l, l.Key)
	}
	if err != nil || !l.Has(schema.RoleUnique) {
		return found, err
	}
	found.ByUnique, err = indexedBy(ctx, ex, l, l.Unique)
	if err != nil || found.ByUnique != "" || !l.Has(schema.RoleGroup) {
		return found, err
	}
	found.ByUnique, err = indexedBy(ctx, ex, l, l.Group, l.Unique)
	if found.ByUnique != "" {
		found.AnyGroup = fmt.Sprintf("t.%s IN (%s)", l.Q(schema.RoleGroup), keylookup.GroupsWithUniqueKeys(found.ByUnique, l.Q(schema.RoleGroup), l.Q(schema.RoleUnique)))
	}
	return found, err
}

// indexedBy returns a FROM clause that names an index which begins with the columns, or "" if there is none.
func indexedBy(ctx context.Context, ex driver.Execer, l *schema.Layout, columns ...string) (table string, err error) {
	var conditions, planned []string
	for _, name := range columns {
		conditions = append(conditions, "t."+quote(name)+" = ''")
		planned = append(planned, name+"=?")
	}
	rows, err := ex.Query(ctx, fmt.Sprintf("EXPLAIN QUERY PLAN SELECT 1 FROM %s AS t WHERE %s", l.Ref(), strings.Join(conditions, " AND ")))
	if err != nil {
		return "", err
	}
	var detail string // as in "SEARCH t USING COVERING INDEX name (a=? AND b=?)"
	if rows.Next() {
		err = rows.Scan(new(any), new(any), new(any), &detail)
	}
	_, detail, _ = strings.Cut(detail, " INDEX ")
	if name, ok := strings.CutSuffix(detail, " ("+strings.Join(planned, " AND ")+")"); ok {
		table = l.Ref() + " AS t INDEXED BY " + quote(name)
	}
	return table, errors.Join(err, rows.Err(), rows.Close())
}

// CreateKeyLookup omits the rows without a key.
func (dialect) CreateKeyLookup(l *schema.Layout) string {
	name := indexName(&l.Table, &schema.Index{Suffix: keylookup.Suffix})
	return fmt.Sprintf("CREATE INDEX %s ON %s (%s) WHERE %[3]s IS NOT NULL", name, quote(l.Name), l.Q(schema.RoleKey))
}
