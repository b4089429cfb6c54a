package sqlite

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file changes one header in SQL.

// WithHeader implements schema.HeaderWriter.
func (dialect) WithHeader(_ schema.Column, ref, name, param string) string {
	return fmt.Sprintf("CASE WHEN coalesce(%s, '') IN ('', 'null', '[]') THEN json_object(%s, %s) WHEN json_valid(%[1]s) THEN json_set(%[1]s, %[4]s, %[3]s) ELSE %[5]s END",
		"CAST("+ref+" AS TEXT)", literal(name), param, literal(`$."`+name+`"`), ref)
}

// WithoutHeader implements schema.HeaderWriter.
func (d dialect) WithoutHeader(c schema.Column, ref, name string) string {
	return fmt.Sprintf("CASE WHEN %s IS NULL THEN %s ELSE nullif(json_remove(CAST(%[2]s AS TEXT), %s), '{}') END", d.Header(c, ref, name), ref, literal(`$."`+name+`"`))
}
