package mysql

import (
	"fmt"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file changes one header in SQL.

// WithHeader implements schema.HeaderWriter.
func (dialect) WithHeader(_ schema.Column, ref, name, param string) string {
	value := "CONVERT(" + param + " USING utf8mb4)"
	return fmt.Sprintf("CASE WHEN COALESCE(CAST(%s AS BINARY), '') IN ('', 'null', '[]') THEN JSON_OBJECT(%s, %s) "+
		"WHEN JSON_TYPE(IF(JSON_VALID(%[1]s), %[1]s, NULL)) = 'OBJECT' THEN JSON_SET(%[1]s, %[4]s, %[3]s) ELSE %[1]s END",
		ref, literal(name), value, literal(`$."`+name+`"`))
}

// WithoutHeader implements schema.HeaderWriter.
func (d dialect) WithoutHeader(c schema.Column, ref, name string) string {
	return fmt.Sprintf("CASE WHEN %s IS NULL THEN %s WHEN JSON_LENGTH(%[2]s) > 1 THEN JSON_REMOVE(%[2]s, %s) END", d.Header(c, ref, name), ref, literal(`$."`+name+`"`))
}
