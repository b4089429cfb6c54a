package mysql

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// dialect implements schema.Server with SQL that both MySQL and MariaDB accept. It is an immutable
// value.
type dialect struct {
	schema.Plain
	database       string // the DSN's database; empty if unknown
	shortLockWaits bool   // lock waits time out after a second

	mariaDBSettings string // set only by [dialect.ForServer], whose claims then need MariaDB
}

var _ schema.Server = dialect{}

func (dialect) Name() string { return "mysql" }

func (dialect) Quote(name string) string { return quote(name) }

func quote(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }

func (dialect) Literal(text string) string { return literal(text) }

func (dialect) Placeholder(int) string { return "?" }

// OneName uses the DSN's database for a table without a schema.
func (d dialect) OneName(schema, table string) (string, string) {
	if schema == "" {
		schema = d.database
	}
	return schema, table
}

// onUpdate is the suffix of Column.Type for a column with an ON UPDATE clause.
const onUpdate = " on update"

const unsigned = " unsigned"

// kindOf returns the kind of value that a column holds.
func kindOf(c schema.Column) schema.Kind {
	name, _, _ := strings.Cut(c.Type, " ")
	switch name {
	case "bigint", "int", "mediumint", "smallint", "tinyint":
		return schema.KindInteger
	case "varchar", "char", "text", "tinytext", "mediumtext", "longtext":
		return schema.KindText
	case "varbinary", "binary", "blob", "tinyblob", "mediumblob", "longblob":
		return schema.KindBytes
	case "json":
		return schema.KindJSON
	case "datetime", "timestamp":
		return schema.KindTime
	case "uuid":
		return schema.KindUUID
	}
	return schema.KindOther
}

func isTimestamp(c schema.Column) bool { return strings.HasPrefix(c.Type, "timestamp") }

func isUnsigned(c schema.Column) bool { return strings.Contains(c.Type, unsigned) }

// now returns the database's time at the start of the statement. A DATETIME holds UTC. A TIMESTAMP is
// an instant, which a session reads and writes in its time zone.
func now(c schema.Column) string {
	if isTimestamp(c) {
		return "NOW(6)"
	}
	return "UTC_TIMESTAMP(6)"
}

func (dialect) Now(c schema.Column) string { return now(c) }

// Later rounds up to the column's precision. MySQL would round to the nearest value, and MariaDB
// would truncate.
func (dialect) Later(c schema.Column, micros string) string {
	at := fmt.Sprintf("(%s + INTERVAL (%s) MICROSECOND)", now(c), micros)
	if g := resolution(c); g > 1 {
		at = fmt.Sprintf("(%s + INTERVAL (%s + %d) MICROSECOND)", now(c), micros, g-1)
		at = fmt.Sprintf("(%s - INTERVAL (MICROSECOND(%s) %% %d) MICROSECOND)", at, at, g)
	}
	if isTimestamp(c) { // its range ends in 2038
		at = "LEAST(" + at + ", CAST('2038-01-18 00:00:00' AS DATETIME(6)))"
	}
	return at
}

// Epoch returns the start of 1970 as a DATETIME. The range of a TIMESTAMP is too short.
func (dialect) Epoch(c schema.Column) string {
	if isTimestamp(c) {
		return ""
	}
	return "CAST(" + epoch + " AS DATETIME(6))"
}

// AddHours adds hours to a time.
func (dialect) AddHours(time string, hours int) string {
	return fmt.Sprintf("(%s + INTERVAL %d HOUR)", time, hours)
}

// resolution returns the smallest step of a time column, in microseconds.
func resolution(c schema.Column) int64 {
	g := int64(1)
	for d := c.Digits; d < 6; d++ {
		g *= 10
	}
	return g
}

// nullTime is the number that stands for a NULL time.
const nullTime = "-9223372036854775808"

const epoch = "'1970-01-01 00:00:00'"

// Out implements schema.Dialect.
func (dialect) Out(r schema.Role, c schema.Column, ref string) string {
	k := c.Kind
	switch r {
	case schema.RoleAttempt:
		return "CAST(" + clampAttempt(ref, schema.MaxAttempt) + " AS SIGNED)"
	case schema.RoleRetryAfter, schema.RoleCreatedAt, schema.RoleExpiresAt:
		if isTimestamp(c) {
			return fmt.Sprintf("COALESCE(CAST(UNIX_TIMESTAMP(%s) * 1000000 AS SIGNED), %s)", ref, nullTime)
		}
		return fmt.Sprintf("COALESCE(TIMESTAMPDIFF(MICROSECOND, %s, %s), %s)", epoch, ref, nullTime)
	case schema.RoleLockedUntil:
		return "CAST(" + ref + " AS CHAR)"
	case schema.RolePayload, schema.RoleHeaders:
		return ref
	}
	switch {
	case r == schema.RoleID && (k == schema.KindBytes || k == schema.KindInteger):
		return ref
	case k == schema.KindInteger && isUnsigned(c):
		return "CAST(" + ref + " AS SIGNED)"
	case k == schema.KindInteger, k == schema.KindText:
		return ref
	}
	return "CAST(" + ref + " AS CHAR)"
}

// In implements schema.Dialect. A constant takes the type of the column that it is compared with. A
// per-row value has its own type, so it is converted to the column's.
func (dialect) In(r schema.Role, c schema.Column, param string) string {
	perRow := strings.HasPrefix(param, schema.PerRow(""))
	switch k := c.Kind; {
	case r == schema.RoleID && k == schema.KindBytes && perRow:
		return "FROM_BASE64(" + param + ")"
	case r == schema.RoleID && k == schema.KindText && perRow:
		return collated(c, param)
	case r == schema.RoleID && k == schema.KindUUID && perRow:
		return "CAST(" + param + " AS UUID)"
	case k == schema.KindTime && perRow:
		return "CAST(" + param + " AS DATETIME(6))"
	}
	return param
}

// collated converts a text to the collation of a column, if the column has one.
func collated(c schema.Column, text string) string {
	if c.Collation == "" {
		return text
	}
	charset, _, _ := strings.Cut(c.Collation, "_")
	return fmt.Sprintf("CONVERT(%s USING %s) COLLATE %s", text, charset, c.Collation)
}

// clampAttempt limits an attempt to the range from 1 to most. NULL counts as 1.
func clampAttempt(ref string, most int) string {
	return fmt.Sprintf("LEAST(GREATEST(COALESCE(%s, 1), 1), %d)", ref, most)
}

func (dialect) NextAttempt(c schema.Column, ref string) string {
	most := schema.MaxAttempt
	name, _, _ := strings.Cut(c.Type, " ")
	if bits, ok := map[string]int{"tinyint": 8, "smallint": 16, "mediumint": 24}[name]; ok {
		if !isUnsigned(c) {
			bits--
		}
		most = 1<<bits - 1
	}
	return clampAttempt(ref, most-1) + " + 1"
}

// Join concatenates bytes, because the columns may have incompatible character sets or collations.
func (dialect) Join(parts []string) string {
	all := make([]string, len(parts))
	for i, p := range parts {
		all[i] = "COALESCE(CAST(" + p + " AS BINARY), '')"
	}
	return "CONCAT(" + strings.Join(all, ", ") + ")"
}

// datetimeLayout is the text format of a DATETIME.
const datetimeLayout = "2006-01-02 15:04:05.999999"

// Advance rounds up to the column's precision, so that the stored token equals the one that is
// compared later, and no lease is shortened.
func (dialect) Advance(c schema.Column, token any, by time.Duration) any {
	text, _ := token.(string)
	at, err := time.Parse(datetimeLayout, text)
	if err != nil {
		return token
	}
	unit := time.Duration(resolution(c)) * time.Microsecond
	return at.Add(by + unit - 1).Truncate(unit).Format(datetimeLayout)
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
	name, _, _ := strings.Cut(c.Type, " ")
	has := fmt.Sprintf("has the type %s", name)
	k := c.Kind
	switch r {
	case schema.RoleAttempt, schema.RolePriority, schema.RoleSnoozes:
		if k != schema.KindInteger {
			return has + ", but must be an integer", "use smallint, int or bigint"
		}
	case schema.RoleRetryAfter, schema.RoleLockedUntil, schema.RoleProcessedAt, schema.RoleCreatedAt, schema.RoleExpiresAt:
		if k != schema.KindTime {
			return has + ", but must be a timestamp", "use datetime(6)"
		}
		if strings.Contains(c.Type, onUpdate) {
			return "changes automatically on every update", "declare it without ON UPDATE CURRENT_TIMESTAMP"
		}
	case schema.RolePayload:
		if k != schema.KindBytes && k != schema.KindText && k != schema.KindJSON {
			return has + ", which cannot store a payload", "use longblob, longtext or json"
		}
	case schema.RoleHeaders:
		if k != schema.KindText && k != schema.KindJSON {
			return has + ", but must store a JSON object", "use json or text"
		}
	case schema.RoleCause:
		if k != schema.KindText {
			return has + ", but must store text", "use text"
		}
	case schema.RoleID:
		if k != schema.KindInteger && k != schema.KindText && k != schema.KindBytes && k != schema.KindUUID {
			return has + ", which cannot identify rows exactly", "use bigint, binary(16), uuid or varchar"
		}
	}
	return "", ""
}

func (dialect) Refuses(sqlq.Form) (reason, fix string) { return "", "" }

// Prepare implements schema.Dialect: the server parses the statement.
func (dialect) Prepare(ctx context.Context, db driver.Execer, sql string, _ []any) error {
	p, ok := db.(*pool)
	if !ok {
		return nil
	}
	s, err := p.db.PrepareContext(ctx, sql)
	if err != nil {
		return err
	}
	return s.Close()
}
