package mysql

import (
	"context"
	"fmt"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/keylookup"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file narrows a search for jobs in SQL.

// MayEqual compares in the column's collation. The server rejects a value that the column's character
// set lacks, so the set must be one that Misfit checks.
func (dialect) MayEqual(c schema.Column, ref, param, value string) string {
	isChecked := strings.HasPrefix(c.Charset, "utf") || charsets[c.Charset] != nil
	switch {
	case c.Kind == schema.KindInteger, c.Kind == schema.KindUUID:
	case c.Kind == schema.KindText && (isChecked || keylookup.NeedsNoEscape(value)):
	case c.Kind == schema.KindBytes && !strings.Contains(value, "?"): // bytes that are not UTF-8 may be read as "?"
	default:
		return ""
	}
	return ref + " = " + param
}

// MayHaveHeader parses only MySQL's JSON type. In text, which includes MariaDB's JSON, the server and Go
// choose different ones of two equal names.
func (dialect) MayHaveHeader(c schema.Column, ref, name, param string) string {
	if c.Kind == schema.KindJSON && c.Collation == "" {
		return fmt.Sprintf("JSON_UNQUOTE(JSON_EXTRACT(%s, %s)) = %s", ref, literal(`$."`+name+`"`), param)
	}
	text := "CAST(CONVERT(" + ref + " USING utf8mb4) AS BINARY)"
	return fmt.Sprintf("(LOCATE(CAST(%s AS BINARY), %s) > 0 OR LOCATE(X'5C', %[2]s) > 0)", param, text)
}

// PayloadContains converts text, because some character sets do not store ASCII as such.
func (dialect) PayloadContains(c schema.Column, ref, param string, withoutDots bool) string {
	if c.Kind != schema.KindBytes {
		ref = "CAST(CONVERT(" + ref + " USING utf8mb4) AS BINARY)"
	}
	return fmt.Sprintf("LOCATE(CAST(%s AS BINARY), %s) > 0", param, schema.WithoutDots(ref, withoutDots))
}

// WalkedCompleted forces the index. Otherwise MariaDB reads it from the end of the group, instead of seeking
// to the range.
func (dialect) WalkedCompleted(l *schema.Layout) string {
	if l.Index.Processed == "" {
		return l.Ref() + " AS t"
	}
	return l.Ref() + " AS t FORCE INDEX FOR JOIN (" + quote(l.Index.Processed) + ")"
}

// KeyLookups also accepts an index on a prefix of the key.
func (dialect) KeyLookups(ctx context.Context, ex driver.Execer, l *schema.Layout) (found keylookup.Indexes, err error) {
	all, err := indexesOf(ctx, ex, l.Place(), l.Name)
	for _, x := range all {
		table := l.Ref() + " AS t FORCE INDEX (" + quote(x.name) + ")"
		switch first := x.columns[0]; {
		case first.name == "": // an expression
		case first.name == l.Key:
			found.ByKey = table
		case first.name == l.Unique:
			found.ByUnique = table
			found.AnyGroup = ""
		case first.name == l.Group && first.whole && len(x.columns) > 1 && l.Unique != "" && x.columns[1].name == l.Unique && found.ByUnique == "":
			found.ByUnique = table
			found.AnyGroup = fmt.Sprintf("t.%s IN (SELECT g.%[1]s FROM (SELECT t.%[1]s FROM %s GROUP BY t.%[1]s) AS g)", l.Q(schema.RoleGroup), table)
		}
	}
	return found, err
}

// maxIndexedBytes is the longest entry of an InnoDB index. keyPrefix characters always fit.
const maxIndexedBytes, keyPrefix = 3072, 191

// CreateKeyLookup indexes a prefix of a column that cannot be indexed as a whole.
func (dialect) CreateKeyLookup(l *schema.Layout) string {
	return fmt.Sprintf("CREATE INDEX %s ON %s %s LOCK=NONE", quote(indexName(l.Name, keylookup.Suffix)), l.Ref(), fittedColumns(l, schema.RoleKey))
}

// fittedColumns returns the column list of an index. It has a prefix of each column that exceeds its share of an entry.
func fittedColumns(l *schema.Layout, roles ...schema.Role) string {
	var all []string
	for _, r := range roles {
		column := l.Q(r)
		c := l.Column(r)
		if int(c.Bytes) > maxIndexedBytes/len(roles) || strings.HasSuffix(c.Type, "text") || strings.HasSuffix(c.Type, "blob") {
			column += fmt.Sprintf("(%d)", min(keyPrefix, c.Bytes/4))
		}
		all = append(all, column)
	}
	return "(" + strings.Join(all, ", ") + ")"
}
