package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/keylookup"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file narrows a search for jobs in SQL.

// MayEqual compares in the column's type. The server rejects a parameter that its encoding lacks, so the
// encoding must be one that Misfit checks.
func (d dialect) MayEqual(c schema.Column, ref, param, value string) string {
	switch {
	case c.Kind == schema.KindInteger, c.Kind == schema.KindUUID, len(c.Labels) > 0:
	case c.Kind != schema.KindText && c.Type != "bpchar" && c.Type != "citext":
		return ""
	case c.Charset != "UTF8" && charsets[c.Charset] == nil && !keylookup.NeedsNoEscape(value):
		return ""
	}
	return ref + " = " + d.In(schema.RoleKey, c, param)
}

// MayHaveHeader parses only jsonb. Other types can hold text that the server cannot parse.
func (d dialect) MayHaveHeader(c schema.Column, ref, name, param string) string {
	if c.Type == "jsonb" {
		return d.Header(c, ref, name) + " = " + cast(param, "text")
	}
	text := cast(ref, "text") + ` COLLATE "C"`
	return fmt.Sprintf("(strpos(%s, %s) > 0 OR strpos(%[1]s, chr(92)) > 0)", text, cast(param, "text"))
}

// PayloadContains searches bytes as they are, because they need not be valid text. Only removing the dots
// needs encode, which costs more than the search.
func (d dialect) PayloadContains(c schema.Column, ref, param string, withoutDots bool) string {
	needle := cast(param, "text")
	text := d.Out(schema.RolePayload, c, ref)
	if c.Kind == schema.KindBytes {
		if !withoutDots { // the subquery converts the needle only once
			return fmt.Sprintf("position((SELECT convert_to(%s, 'SQL_ASCII')) IN %s) > 0", needle, ref)
		}
		text = "encode(" + ref + ", 'escape')"
	}
	return fmt.Sprintf("strpos(%s, %s) > 0", schema.WithoutDots("("+text+`) COLLATE "C"`, withoutDots), needle)
}

// WalkedCompleted needs no hint.
func (dialect) WalkedCompleted(l *schema.Layout) string { return l.Ref() + " AS t" }

// keyLookupsSQL reports whether table $1 has an index that begins with the key $2, one that begins with the
// unique key $3, and one that begins with the group $4 and $3. An index may omit NULL keys.
const keyLookupsSQL = `
	SELECT count(*) FILTER (WHERE one = $2::text AND predicate IN ('', format('(%I IS NOT NULL)', $2::text))) > 0,
		count(*) FILTER (WHERE one = $3::text AND predicate IN ('', format('(%I IS NOT NULL)', $3::text))) > 0,
		count(*) FILTER (WHERE one = $4::text AND two = $3::text AND predicate IN ('', format('(%I IS NOT NULL)', $3::text))) > 0
	FROM (SELECT a.attname::text AS one, b.attname::text AS two, coalesce(pg_get_expr(i.indpred, i.indrelid), '') AS predicate
		FROM pg_index AS i JOIN pg_class AS x ON x.oid = i.indexrelid JOIN pg_am AS m ON m.oid = x.relam
		JOIN pg_attribute AS a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[0] AND a.attcollation = i.indcollation[0]
		LEFT JOIN pg_attribute AS b ON b.attrelid = i.indrelid AND b.attnum = i.indkey[1] AND b.attcollation = i.indcollation[1]
		WHERE i.indrelid = to_regclass($1::text) AND i.indisvalid AND m.amname IN ('btree', 'hash')) AS found`

// KeyLookups ignores an index that is still being built, or that has another collation than its column.
func (dialect) KeyLookups(ctx context.Context, ex driver.Execer, l *schema.Layout) (found keylookup.Indexes, err error) {
	rows, err := ex.Query(ctx, keyLookupsSQL, l.Ref(), l.Key, l.Unique, l.Group)
	if err != nil {
		return found, err
	}
	var key, unique, uniqueInGroup bool
	if rows.Next() {
		err = rows.Scan(&key, &unique, &uniqueInGroup)
	}
	table := l.Ref() + " AS t"
	if key {
		found.ByKey = table
	}
	if unique || uniqueInGroup {
		found.ByUnique = table
	}
	if uniqueInGroup && !unique {
		found.AnyGroup = fmt.Sprintf("t.%s = ANY(ARRAY(%s))", l.Q(schema.RoleGroup), keylookup.GroupsWithUniqueKeys(table, l.Q(schema.RoleGroup), l.Q(schema.RoleUnique)))
	}
	return found, errors.Join(err, rows.Err(), rows.Close())
}

// CreateKeyLookup omits CONCURRENTLY for a partitioned table, which does not support it.
func (dialect) CreateKeyLookup(l *schema.Layout) string {
	how := " CONCURRENTLY"
	if l.Column(schema.RoleKey).Parted {
		how = ""
	}
	return fmt.Sprintf("CREATE INDEX%s %s ON %s (%s) WHERE %[4]s IS NOT NULL", how, quote(indexName(l.Name, keylookup.Suffix)), l.Ref(), l.Q(schema.RoleKey))
}
