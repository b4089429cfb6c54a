package postgres

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// dialect implements schema.Server for PostgreSQL. It has no state. Every parameter is cast where
// it is used, so that its type depends neither on the server's inference nor on the driver.
type dialect struct{ schema.Plain }

var _ schema.Server = dialect{}

func (dialect) Name() string { return "postgres" }

func (dialect) Quote(name string) string { return quote(name) }

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

func (dialect) Literal(text string) string { return literal(text) }

// literal returns a string literal that is valid with any standard_conforming_strings setting.
func literal(text string) string {
	quoted := "'" + strings.ReplaceAll(text, "'", "''") + "'"
	if strings.Contains(text, `\`) {
		return " E" + strings.ReplaceAll(quoted, `\`, `\\`)
	}
	return quoted
}

func (dialect) Placeholder(n int) string { return "$" + strconv.Itoa(n) }

// now is the start time of the current statement. It is constant within a statement, so that
// comparisons can use an index, and it advances within a transaction.
const now = "statement_timestamp()"

// hasTimeZone reports whether a time column has a time zone. A column without one holds UTC.
func hasTimeZone(c schema.Column) bool { return c.Type != timestamp }

// Type names, as format_type spells them.
const (
	timestamp   = "timestamp without time zone"
	timestamptz = "timestamp with time zone"
)

func (dialect) Now(c schema.Column) string { return nowIn(c) }

func nowIn(c schema.Column) string {
	if hasTimeZone(c) {
		return now
	}
	return "(" + now + " AT TIME ZONE 'UTC')"
}

// Later implements schema.Dialect. The server rounds to nearest, so half a unit is added.
func (dialect) Later(c schema.Column, micros string) string {
	return nowIn(c) + " + (" + cast(micros, "bigint") + " + " + strconv.FormatInt(precisionMicros(c)/2, 10) + ") * interval '1 microsecond'"
}

// Epoch returns the start of 1970 in the type of a time column.
func (dialect) Epoch(c schema.Column) string { return cast("'epoch'", c.Type) }

// AddHours adds hours to a time.
func (dialect) AddHours(time string, hours int) string {
	return fmt.Sprintf("(%s + interval '%d hours')", time, hours)
}

// precisionMicros returns the precision of a time column in microseconds.
func precisionMicros(c schema.Column) int64 {
	g := int64(1)
	for d := c.Digits; d < 6; d++ {
		g *= 10
	}
	return g
}

func cast(expr, to string) string { return "CAST(" + expr + " AS " + to + ")" }

// kindOf classifies a column by its type.
func kindOf(c schema.Column) schema.Kind {
	switch c.Type {
	case "bigint", "integer", "smallint":
		return schema.KindInteger
	case "text", "character varying":
		return schema.KindText
	case "bytea":
		return schema.KindBytes
	case "json", "jsonb":
		return schema.KindJSON
	case timestamp, timestamptz:
		return schema.KindTime
	case "uuid":
		return schema.KindUUID
	}
	return schema.KindOther
}

// Out implements schema.Dialect.
func (dialect) Out(r schema.Role, c schema.Column, ref string) string {
	switch r {
	case schema.RoleAttempt:
		return cast(clampAttempt(ref, schema.MaxAttempt), "bigint")
	case schema.RoleRetryAfter, schema.RoleCreatedAt, schema.RoleExpiresAt:
		return epochMicros(ref)
	case schema.RoleLockedUntil:
		return ref
	case schema.RolePayload:
		if c.Kind == schema.KindBytes {
			return ref
		}
		// If the column is altered to bytea under a running consumer, a cast to text would yield
		// hexadecimal.
		text := cast(ref, "text")
		return fmt.Sprintf("CASE WHEN pg_typeof(%s) = CAST('bytea' AS regtype) THEN convert_from(%s, 'UTF8') ELSE %s END", ref, cast(text, "bytea"), text)
	case schema.RoleID, schema.RolePriority, schema.RoleSnoozes:
		if c.Kind == schema.KindInteger {
			return cast(ref, "bigint")
		}
	}
	return cast(ref, "text")
}

// epochMicros converts a time to microseconds since 1970. Infinity becomes the largest bigint, and
// -infinity and NULL the smallest.
func epochMicros(ref string) string {
	return fmt.Sprintf("CASE WHEN isfinite(%s) THEN CAST(extract(epoch FROM %s) * 1000000 AS bigint) WHEN %s = 'infinity' THEN 9223372036854775807 ELSE -9223372036854775808 END", ref, ref, ref)
}

// In implements schema.Dialect.
func (dialect) In(r schema.Role, c schema.Column, param string) string {
	switch c.Kind {
	case schema.KindInteger:
		// Values for the other roles are passed as text.
		if r == schema.RoleID || r == schema.RoleAttempt || r == schema.RolePriority {
			return cast(param, "bigint")
		}
	case schema.KindText:
		return cast(param, "text")
	case schema.KindBytes:
		if r == schema.RolePayload {
			return cast(param, "bytea")
		}
	case schema.KindTime:
		return cast(param, c.Type)
	}
	return cast(cast(param, "text"), c.Type)
}

// clampAttempt limits an attempt number to the range from 1 to most. NULL becomes 1.
func clampAttempt(ref string, most int) string {
	return fmt.Sprintf("least(greatest(coalesce(%s, 1), 1), %d)", ref, most)
}

func (dialect) NextAttempt(c schema.Column, ref string) string {
	most := schema.MaxAttempt
	if c.Type == "smallint" {
		most = 1<<15 - 1
	}
	return clampAttempt(ref, most-1) + " + 1"
}

func (dialect) Join(parts []string) string { return "concat(" + strings.Join(parts, ", ") + ")" }

// Advance implements schema.Dialect. Rounding up makes the stored token equal to the one that later
// statements compare with, and never shortens a lease.
func (dialect) Advance(c schema.Column, token any, by time.Duration) any {
	at, ok := token.(time.Time)
	if !ok {
		return token
	}
	unit := time.Duration(precisionMicros(c)) * time.Microsecond
	return at.Add(by + unit - 1).Truncate(unit)
}

// Body implements schema.Dialect.
func (dialect) Body(c schema.Column, body []byte) any {
	if c.Kind != schema.KindBytes {
		return string(body)
	}
	if body == nil {
		body = []byte{}
	}
	return body
}

func (dialect) TakesID(c schema.Column) bool { return c.Kind == schema.KindText }

// Unusable implements schema.Dialect.
func (dialect) Unusable(r schema.Role, c schema.Column) (reason, fix string) {
	has := fmt.Sprintf("has type %s", c.Type)
	k := c.Kind
	switch r {
	case schema.RoleAttempt, schema.RolePriority, schema.RoleSnoozes:
		if k != schema.KindInteger {
			return has + ", but must be an integer", "use smallint, integer or bigint"
		}
	case schema.RoleRetryAfter, schema.RoleLockedUntil, schema.RoleProcessedAt, schema.RoleCreatedAt, schema.RoleExpiresAt:
		if k != schema.KindTime {
			return has + ", but must be a timestamp", "use timestamptz, or timestamp"
		}
	case schema.RolePayload:
		if k != schema.KindBytes && k != schema.KindText && k != schema.KindJSON {
			return has + ", which cannot store a payload", "use bytea, text, json or jsonb"
		}
	case schema.RoleHeaders:
		if k != schema.KindText && k != schema.KindJSON {
			return has + ", but must store a JSON object", "use jsonb, json or text"
		}
	case schema.RoleCause:
		if k != schema.KindText {
			return has + ", but must store text", "use text"
		}
	case schema.RoleID:
		if strings.HasSuffix(c.Type, "[]") {
			return has + ", but must not be an array", "use bigint, uuid or text"
		}
		if k == schema.KindJSON || k == schema.KindTime || c.Type == "real" || c.Type == "double precision" {
			return has + ", which cannot identify rows exactly", "use bigint, uuid or text"
		}
	}
	return "", ""
}

func (dialect) Refuses(sqlq.Form) (reason, fix string) { return "", "" }

// IndexesOmitID reports that equal index entries are in storage order, not in the order of their ids.
func (dialect) IndexesOmitID() bool { return true }

// List implements schema.Dialect.
func (dialect) List(values []any) any {
	var first any
	for _, v := range values {
		if v != nil {
			first = v
			break
		}
	}
	switch first.(type) {
	case int64:
		return list[int64](values)
	case time.Time:
		return list[time.Time](values)
	}
	all := make([]*string, len(values))
	for i, v := range values {
		if s, ok := v.(string); ok {
			all[i] = &s
		}
	}
	return all
}

func list[T any](values []any) []T {
	all := make([]T, len(values))
	for i, v := range values {
		all[i], _ = v.(T)
	}
	return all
}

// Prepare implements schema.Dialect. The server parses the statement and infers its parameter types.
func (dialect) Prepare(ctx context.Context, db driver.Execer, sql string, _ []any) error {
	p, ok := db.(*pool)
	if !ok {
		return nil
	}
	c, err := p.p.Acquire(ctx)
	if err != nil {
		return err
	}
	defer c.Release()
	_, err = c.Conn().PgConn().Prepare(ctx, "", sql, nil)
	return err
}

// Argument implements schema.Dialect. It converts values to text, which pgx accepts for a parameter
// of any type. pgx sends a number or a bool only to a parameter of that type, and would send a time
// to a text parameter in Go's default format.
func (dialect) Argument(v any) any {
	switch v := v.(type) {
	case int64:
		return strconv.FormatInt(v, 10)
	case float64:
		return strconv.FormatFloat(v, 'f', -1, 64)
	case bool:
		return strconv.FormatBool(v)
	case time.Time:
		return v.Format(time.RFC3339Nano)
	}
	return v
}
