package engine

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

// This file handles the result of a custom Statements.Claim. It has one of two shapes: every
// column of claimed, or all but CreatedAt and ExpiresAt, which the first release did not have.

// claimShapes returns the column names of both shapes.
func (l *Layout) claimShapes() (full, short []string) {
	for _, r := range claimed {
		if !l.Has(r) {
			continue
		}
		full = append(full, l.Columns()[r])
		if r != RoleCreatedAt && r != RoleExpiresAt {
			short = append(short, l.Columns()[r])
		}
	}
	return full, short
}

// columnCount returns the number of columns in a result. It reports false if the driver does not tell.
func columnCount(rows Rows) (int, bool) {
	named, ok := rows.(interface{ Columns() ([]string, error) })
	if !ok {
		return 0, false
	}
	names, err := named.Columns()
	return len(names), err == nil
}

var errDryRun = errors.New("dry run")

// checkClaimShape runs a custom claim with a limit of zero, in a transaction that it rolls back. It
// rejects an unknown shape and warns of the short one.
func (s *core) checkClaimShape(ctx context.Context) error {
	q, l, claim := s.queue, s.layout, s.texts.claim
	if l.Statements.Claim == "" {
		return nil
	}
	n, known := 0, false
	err := q.db.Transact(ctx, q.db.DB, func(ex Execer) error {
		vs := s.values()
		rows, err := ex.Query(q.db.bound(ctx), claim.sql, claim.args(&vs)...)
		if err != nil {
			return err
		}
		n, known = columnCount(rows)
		if err := errors.Join(rows.Err(), rows.Close()); err != nil {
			return err
		}
		return errDryRun
	})
	full, short := l.claimShapes()
	switch {
	case !errors.Is(err, errDryRun) && q.db.Refuses(err): // it ignores :limit and met a bad row, which claims deal with
		return nil
	case !errors.Is(err, errDryRun):
		return q.db.Dialect.Explain(q.name, fmt.Errorf("checking Statements.Claim: %w", err))
	case !known, n == len(full):
		return nil
	case n != len(short):
		want := strconv.Itoa(len(full))
		if len(short) < len(full) {
			want += fmt.Sprintf(" (or the first %d)", len(short))
		}
		return refuse(q.name, "Statements.Claim", fmt.Sprintf("returns %d columns, expected %s", n, want), "return "+strings.Join(full, ", ")+", in this order")
	}
	s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("%s: Statements.Claim does not return %s, so deliveries have no Published time and Message.Expires is not enforced; "+
		"append these columns, in microseconds since 1970", q.name, strings.Join(full[len(short):], ", "))})
	return nil
}

// customClaimDest returns the scan destinations for the rows of a custom claim.
func (s *scanner) customClaimDest(rows Rows) []any {
	dest := slices.Clone(s.dest)
	for i, r := range s.roles {
		if r == RoleRetryAfter || r == RoleCreatedAt || r == RoleExpiresAt {
			dest[i] = (*looseMicros)(dest[i].(*int64))
		}
	}
	short := slices.IndexFunc(s.roles, func(r Role) bool { return r == RoleCreatedAt || r == RoleExpiresAt })
	if n, ok := columnCount(rows); ok && n == short {
		return dest[:n]
	}
	return dest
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
