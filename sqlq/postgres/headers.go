package postgres

import (
	"fmt"
	"regexp"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file changes one header in SQL. Types other than jsonb are edited as text, because a cast to jsonb
// fails for some of their values. The header is then the last member of its object.

// WithHeader implements schema.HeaderWriter.
func (dialect) WithHeader(c schema.Column, ref, name, param string) string {
	if c.Type == "jsonb" {
		header := fmt.Sprintf("jsonb_build_object(%s, %s)", literal(name), cast(param, "text"))
		return fmt.Sprintf("CASE WHEN coalesce(%s, 'null') IN ('null', '[]') THEN %s WHEN jsonb_typeof(%[1]s) = 'object' THEN %[1]s || %[2]s ELSE %[1]s END", ref, header)
	}
	text := textWithoutHeader(ref, name)
	end := fmt.Sprintf("%s || to_json(%s) || '}'", cast(literal(`"`+name+`":`), "text"), cast(param, "text"))
	return cast(fmt.Sprintf("CASE WHEN coalesce(%s, '') ~ %s THEN '{' || %s WHEN %[1]s ~ %[4]s THEN regexp_replace(%[1]s, %[5]s, ',') || %[3]s ELSE %[1]s END",
		text, literal(`^\s*(null|\[\]|\{\s*\})?\s*$`), end, literal(`^\s*\{.*\}\s*$`), literal(`\}\s*$`)), c.Type)
}

// WithoutHeader implements schema.HeaderWriter.
func (dialect) WithoutHeader(c schema.Column, ref, name string) string {
	if c.Type == "jsonb" {
		return fmt.Sprintf("CASE WHEN %s ->> %s IS NULL THEN %[1]s ELSE nullif(%[1]s - %[2]s, '{}') END", ref, literal(name))
	}
	return cast("nullif("+textWithoutHeader(ref, name)+", '{}')", c.Type)
}

func textWithoutHeader(ref, name string) string {
	return fmt.Sprintf("regexp_replace(%s, %s, '}')", cast(ref, "text"), literal(`,?"`+regexp.QuoteMeta(name)+`":"([^"\\]|\\.)*"\}$`))
}
