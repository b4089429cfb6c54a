package schema

import (
	"database/sql"
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// Scanner scans the rows of a claim. One Scanner serves all rows of a query.
type Scanner struct {
	ID, Token any
	Payload   []byte
	Attempt   int64
	Due       int64
	Priority  sql.NullInt64
	Headers   []byte
	Key       sql.NullString
	Created   int64
	Expires   int64
	Snoozes   sql.NullInt64
	Batch     sql.NullString
	Unique    sql.NullString
	CrashNote sql.NullString
	TxID      sql.NullString // of the transaction
	Dest      []any
	Roles     []Role // the roles of the leading entries of Dest
}

func NewScanner(l *Layout) *Scanner {
	s := &Scanner{Dest: make([]any, 0, len(claimRoles)+1), Roles: make([]Role, 0, len(claimRoles))}
	into := [len(claimRoles)]any{&s.ID, &s.Payload, &s.Attempt, &s.Token, &s.Due, &s.Priority, &s.Headers, &s.Key, &s.Created, &s.Expires, &s.Snoozes, &s.Batch, &s.Unique}
	for i, r := range claimRoles {
		if l.claims(r) {
			s.Dest = append(s.Dest, into[i])
			s.Roles = append(s.Roles, r)
		}
	}
	if l.countsCrashes {
		s.Dest = append(s.Dest, &s.CrashNote)
	}
	if server, ok := l.d.(Server); ok && l.Locked() && server.Committed() != "" {
		s.Dest = append(s.Dest, &s.TxID)
	}
	return s
}

// CustomClaimDest returns the scan destinations for the rows of a custom claim.
func (s *Scanner) CustomClaimDest(rows driver.Rows) []any {
	dest := slices.Clone(s.Dest)
	for i, r := range s.Roles {
		if r == RoleRetryAfter || r == RoleCreatedAt || r == RoleExpiresAt {
			dest[i] = (*looseMicros)(dest[i].(*int64))
		}
	}
	if last := len(s.Roles) - 1; s.Roles[last] == RoleSnoozes {
		if n, ok := ColumnCount(rows); !ok || n <= last {
			dest = dest[:last]
		}
	}
	short := slices.IndexFunc(s.Roles, func(r Role) bool { return r == RoleCreatedAt || r == RoleExpiresAt })
	if n, ok := ColumnCount(rows); ok && n == short {
		return dest[:n]
	}
	return dest
}

// SnoozeCount returns how often the row was snoozed.
func (s *Scanner) SnoozeCount() int { return int(min(max(s.Snoozes.Int64, 0), math.MaxInt32)) }

// Message returns the message stored in the row.
func (s *Scanner) Message(l *Layout) settle.Message {
	m := settle.Message{Body: s.Payload, Key: s.Key.String, Priority: int(s.Priority.Int64)}
	if l.d.TakesID(l.Column(RoleID)) {
		m.ID = IDText(s.ID)
	}
	if len(s.Headers) > 0 {
		m.Headers, _ = StoredHeaders(s.Headers) // which then say that they are unreadable
		Unpack(&m)
	}
	return m
}

// ColumnCount returns the number of columns in a result. It reports false if the driver does not tell.
func ColumnCount(rows driver.Rows) (int, bool) {
	names, ok := ResultColumns(rows)
	return len(names), ok
}

// ResultColumns is like [ColumnCount], but returns the column names.
func ResultColumns(rows driver.Rows) ([]string, bool) {
	named, ok := rows.(interface{ Columns() ([]string, error) })
	if !ok {
		return nil, false
	}
	names, err := named.Columns()
	return names, err == nil
}

// looseMicros scans a time in microseconds since 1970 as custom SQL returns it: NULL, a number of
// any type, or a timestamp.
type looseMicros int64

// Scan implements sql.Scanner.
func (m *looseMicros) Scan(value any) error {
	switch v := value.(type) {
	case nil:
		*m = math.MinInt64
	case int64:
		*m = looseMicros(v)
	case time.Time:
		*m = looseMicros(v.UnixMicro())
	case []byte:
		return m.Scan(string(v))
	default:
		f, err := strconv.ParseFloat(fmt.Sprint(v), 64) // exact until the year 2255
		if err != nil {
			return fmt.Errorf("%v is not a number of microseconds", v)
		}
		*m = looseMicros(max(f, math.MinInt64))
		if f >= math.MaxInt64 {
			*m = math.MaxInt64
		}
	}
	return nil
}
