package postgres

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// dialect implements engine.Server for PostgreSQL. It has no state. Every parameter is cast where
// it is used, so that its type depends neither on the server's inference nor on the driver.
type dialect struct{ engine.Plain }

var _ engine.Server = dialect{}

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
func hasTimeZone(c engine.Column) bool { return c.Type != timestamp }

// Type names, as format_type spells them.
const (
	timestamp   = "timestamp without time zone"
	timestamptz = "timestamp with time zone"
)

func (dialect) Now(c engine.Column) string { return nowIn(c) }

func nowIn(c engine.Column) string {
	if hasTimeZone(c) {
		return now
	}
	return "(" + now + " AT TIME ZONE 'UTC')"
}

// Later implements engine.Dialect. The server rounds to nearest, so half a unit is added.
func (dialect) Later(c engine.Column, micros string) string {
	return nowIn(c) + " + (" + cast(micros, "bigint") + " + " + strconv.FormatInt(precisionMicros(c)/2, 10) + ") * interval '1 microsecond'"
}

// Epoch returns the start of 1970 in the type of a time column.
func (dialect) Epoch(c engine.Column) string { return cast("'epoch'", c.Type) }

// AddHours adds hours to a time.
func (dialect) AddHours(time string, hours int) string {
	return fmt.Sprintf("(%s + interval '%d hours')", time, hours)
}

// precisionMicros returns the precision of a time column in microseconds.
func precisionMicros(c engine.Column) int64 {
	g := int64(1)
	for d := c.Digits; d < 6; d++ {
		g *= 10
	}
	return g
}

func cast(expr, to string) string { return "CAST(" + expr + " AS " + to + ")" }

// kindOf classifies a column by its type.
func kindOf(c engine.Column) engine.Kind {
	switch c.Type {
	case "bigint", "integer", "smallint":
		return engine.KindInteger
	case "text", "character varying":
		return engine.KindText
	case "bytea":
		return engine.KindBytes
	case "json", "jsonb":
		return engine.KindJSON
	case timestamp, timestamptz:
		return engine.KindTime
	case "uuid":
		return engine.KindUUID
	}
	return engine.KindOther
}

// Out implements engine.Dialect.
func (dialect) Out(r engine.Role, c engine.Column, ref string) string {
	switch r {
	case engine.RoleAttempt:
		return cast(clampAttempt(ref, engine.MaxAttempt), "bigint")
	case engine.RoleRetryAfter, engine.RoleCreatedAt, engine.RoleExpiresAt:
		return epochMicros(ref)
	case engine.RoleLockedUntil:
		return ref
	case engine.RolePayload:
		if c.Kind == engine.KindBytes {
			return ref
		}
		// If the column is altered to bytea under a running consumer, a cast to text would yield
		// hexadecimal.
		text := cast(ref, "text")
		return fmt.Sprintf("CASE WHEN pg_typeof(%s) = CAST('bytea' AS regtype) THEN convert_from(%s, 'UTF8') ELSE %s END", ref, cast(text, "bytea"), text)
	case engine.RoleID, engine.RolePriority, engine.RoleSnoozes:
		if c.Kind == engine.KindInteger {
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

// In implements engine.Dialect.
func (dialect) In(r engine.Role, c engine.Column, param string) string {
	switch c.Kind {
	case engine.KindInteger:
		// Values for the other roles are passed as text.
		if r == engine.RoleID || r == engine.RoleAttempt || r == engine.RolePriority {
			return cast(param, "bigint")
		}
	case engine.KindText:
		return cast(param, "text")
	case engine.KindBytes:
		if r == engine.RolePayload {
			return cast(param, "bytea")
		}
	case engine.KindTime:
		return cast(param, c.Type)
	}
	return cast(cast(param, "text"), c.Type)
}

// clampAttempt limits an attempt number to the range from 1 to most. NULL becomes 1.
func clampAttempt(ref string, most int) string {
	return fmt.Sprintf("least(greatest(coalesce(%s, 1), 1), %d)", ref, most)
}

func (dialect) NextAttempt(c engine.Column, ref string) string {
	most := engine.MaxAttempt
	if c.Type == "smallint" {
		most = 1<<15 - 1
	}
	return clampAttempt(ref, most-1) + " + 1"
}

func (dialect) Join(parts []string) string { return "concat(" + strings.Join(parts, ", ") + ")" }

// Advance implements engine.Dialect. Rounding up makes the stored token equal to the one that later
// statements compare with, and never shortens a lease.
func (dialect) Advance(c engine.Column, token any, by time.Duration) any {
	at, ok := token.(time.Time)
	if !ok {
		return token
	}
	unit := time.Duration(precisionMicros(c)) * time.Microsecond
	return at.Add(by + unit - 1).Truncate(unit)
}

// Body implements engine.Dialect.
func (dialect) Body(c engine.Column, body []byte) any {
	if c.Kind != engine.KindBytes {
		return string(body)
	}
	if body == nil {
		body = []byte{}
	}
	return body
}

func (dialect) TakesID(c engine.Column) bool { return c.Kind == engine.KindText }

// Unusable implements engine.Dialect.
func (dialect) Unusable(r engine.Role, c engine.Column) (reason, fix string) {
	has := fmt.Sprintf("has type %s", c.Type)
	k := c.Kind
	switch r {
	case engine.RoleAttempt, engine.RolePriority, engine.RoleSnoozes:
		if k != engine.KindInteger {
			return has + ", but must be an integer", "use smallint, integer or bigint"
		}
	case engine.RoleRetryAfter, engine.RoleLockedUntil, engine.RoleProcessedAt, engine.RoleCreatedAt, engine.RoleExpiresAt:
		if k != engine.KindTime {
			return has + ", but must be a timestamp", "use timestamptz, or timestamp"
		}
	case engine.RolePayload:
		if k != engine.KindBytes && k != engine.KindText && k != engine.KindJSON {
			return has + ", which cannot store a payload", "use bytea, text, json or jsonb"
		}
	case engine.RoleHeaders:
		if k != engine.KindText && k != engine.KindJSON {
			return has + ", but must store a JSON object", "use jsonb, json or text"
		}
	case engine.RoleCause:
		if k != engine.KindText {
			return has + ", but must store text", "use text"
		}
	case engine.RoleID:
		if strings.HasSuffix(c.Type, "[]") {
			return has + ", but must not be an array", "use bigint, uuid or text"
		}
		if k == engine.KindJSON || k == engine.KindTime || c.Type == "real" || c.Type == "double precision" {
			return has + ", which cannot identify rows exactly", "use bigint, uuid or text"
		}
	}
	return "", ""
}

func (dialect) Refuses(sqlq.Form) (reason, fix string) { return "", "" }

// IndexesOmitID reports that equal index entries are in storage order, not in the order of their ids.
func (dialect) IndexesOmitID() bool { return true }

// List implements engine.Dialect.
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

// Prepare implements engine.Dialect. The server parses the statement and infers its parameter types.
func (dialect) Prepare(ctx context.Context, db engine.Execer, sql string, _ []any) error {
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

// Argument implements engine.Dialect. It converts values to text, which pgx accepts for a parameter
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
