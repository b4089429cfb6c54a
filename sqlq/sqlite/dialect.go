package sqlite

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// dialect implements schema.Dialect for SQLite. It is an immutable value.
type dialect struct {
	schema.Plain
	path string // the file, for errors; empty for a wrapped pool
}

var _ schema.Dialect = dialect{}

func (dialect) Name() string { return "sqlite" }

func (dialect) Quote(name string) string { return quote(name) }

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// OneName folds case as SQLite does, and uses main for an empty schema.
func (dialect) OneName(schema, table string) (string, string) {
	if schema == "" {
		schema = "main"
	}
	return strings.ToLower(schema), strings.ToLower(table)
}

// DeadID lets the dead-letter table generate a new id if the old one is taken. A table without
// AUTOINCREMENT reuses the ids of deleted rows.
func (dialect) DeadID(c schema.Column, table, id string) string {
	if !c.Unique || !c.Default || !strings.EqualFold(c.Type, "INTEGER") {
		return id
	}
	return fmt.Sprintf("iif((SELECT count(*) FROM %s AS x WHERE x.%s = t.%s), NULL, t.%s)", table, id, id, id)
}

// Follow implements schema.Dialect.
func (dialect) Follow(first, _, second string) []string {
	// If first inserted nothing, the last rowid belongs to another row.
	return []string{first, strings.Replace(second, schema.NewRowID, "last_insert_rowid()", 1) + " WHERE changes() > 0"}
}

func (dialect) Literal(text string) string { return literal(text) }

func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

func (dialect) Placeholder(n int) string { return "?" + strconv.Itoa(n) }

func (dialect) Now(schema.Column) string { return ":now" }

func (dialect) Later(_ schema.Column, micros string) string { return ":now + " + micros }

// Epoch returns the start of 1970 in microseconds.
func (dialect) Epoch(schema.Column) string { return "0" }

// AddHours adds hours to a time.
func (dialect) AddHours(micros string, hours int) string {
	return fmt.Sprintf("(%s + %d)", micros, int64(hours)*time.Hour.Microseconds())
}

func (dialect) Out(r schema.Role, _ schema.Column, ref string) string {
	if r == schema.RoleRetryAfter || r == schema.RoleCreatedAt || r == schema.RoleExpiresAt {
		return fmt.Sprintf("coalesce(iif(typeof(%s) = 'text', %s, %[1]s), -9223372036854775808)", ref, textMicros(ref))
	}
	return ref
}

func (dialect) In(_ schema.Role, _ schema.Column, param string) string { return param }

func (dialect) NextAttempt(_ schema.Column, ref string) string {
	return fmt.Sprintf("min(max(CAST(coalesce(%s, 1) AS INTEGER), 1), %d) + 1", ref, schema.MaxAttempt-1)
}

func (dialect) Join(parts []string) string {
	all := make([]string, len(parts))
	for i, p := range parts {
		if strings.HasPrefix(p, "'") {
			all[i] = p
		} else {
			all[i] = "coalesce(CAST(" + p + " AS TEXT), '')"
		}
	}
	return strings.Join(all, " || ")
}

func (dialect) Advance(_ schema.Column, token any, by time.Duration) any {
	at, _ := token.(int64)
	return at + by.Microseconds()
}

func (dialect) Body(c schema.Column, body []byte) any {
	if textAffinity(c.Type) && utf8.Valid(body) {
		return string(body)
	}
	if body == nil {
		body = []byte{}
	}
	return body
}

func (dialect) TakesID(c schema.Column) bool { return textAffinity(c.Type) }

// textAffinity reports whether a column of the declared type has text affinity.
func textAffinity(declared string) bool {
	t := strings.ToUpper(declared)
	return strings.Contains(t, "CHAR") || strings.Contains(t, "CLOB") || strings.Contains(t, "TEXT")
}

// integerAffinity reports whether a column of the declared type has integer affinity.
func integerAffinity(declared string) bool { return strings.Contains(strings.ToUpper(declared), "INT") }

// Narrows implements schema.Dialect. A column converts values to its affinity where it can.
func (dialect) Narrows(from, to schema.Column) string {
	numeric := func(c schema.Column) bool { // a column of such a type turns text into numbers
		t := strings.ToUpper(c.Type)
		return integerAffinity(t) || t != "" && !textAffinity(t) && !strings.Contains(t, "BLOB")
	}
	if numeric(to) && !numeric(from) || textAffinity(to.Type) && numeric(from) {
		return fmt.Sprintf("has type %q, but the queue's column has type %q", to.Type, from.Type)
	}
	return ""
}

func (dialect) Unusable(r schema.Role, c schema.Column) (reason, fix string) {
	switch r {
	case schema.RoleAttempt, schema.RolePriority, schema.RoleSnoozes:
		if !integerAffinity(c.Type) {
			return fmt.Sprintf("is declared as %q, but must be an integer", c.Type), "declare it INTEGER"
		}
	case schema.RoleRetryAfter, schema.RoleLockedUntil, schema.RoleProcessedAt, schema.RoleCreatedAt, schema.RoleExpiresAt:
		if !integerAffinity(c.Type) {
			return fmt.Sprintf("is declared as %q, but times are stored as integer microseconds since 1970", c.Type), "declare it INTEGER and convert its values"
		}
	case schema.RoleGroup, schema.RoleHeaders, schema.RoleCause:
		if integerAffinity(c.Type) {
			return fmt.Sprintf("is declared as %q, but must store text", c.Type), "declare it TEXT"
		}
	case schema.RoleID:
		if strings.Contains(strings.ToUpper(c.Type), "REAL") || strings.Contains(strings.ToUpper(c.Type), "FLOA") || strings.Contains(strings.ToUpper(c.Type), "DOUB") {
			return fmt.Sprintf("is declared as %q, which cannot identify rows exactly", c.Type), "use INTEGER, TEXT or BLOB"
		}
		if slices.Contains([]string{"DATE", "DATETIME", "TIMESTAMP"}, strings.ToUpper(c.Type)) {
			return fmt.Sprintf("is declared as %q, whose values the driver does not round-trip exactly", c.Type), "use INTEGER, TEXT or BLOB"
		}
	}
	return "", ""
}

func (dialect) Refuses(f sqlq.Form) (reason, fix string) {
	if _, ok := f.(sqlq.RowLock); ok {
		return "SQLite has no row locks", "use Lease, or AdvisoryLock in a single process"
	}
	return "", ""
}

func (dialect) Prepare(ctx context.Context, db driver.Execer, query string, args []any) error {
	rows, err := db.Query(ctx, "EXPLAIN "+query, args...)
	if err != nil {
		return err
	}
	return rows.Close()
}
