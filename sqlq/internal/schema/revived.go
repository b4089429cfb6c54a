package schema

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file finds and restores revived rows: completed rows whose ProcessedAt was cleared by SQL, and
// which are still hidden as completed.go describes.
//
// A hidden row is due between the year 2170 and 200 years from now. If ExpiresAt is missing or restricted,
// a message that was published with such a delay looks revived, and runs immediately. The manual therefore
// limits delays to 100 years.

// HidesCompleted reports whether the table can have revived rows.
func HidesCompleted(l *Layout) bool { return l.shifts(RoleRetryAfter) }

// revived returns the condition that a row t is revived and its original due time has passed.
//
// A message that was published with a very long delay has a similar due time. The condition therefore
// also requires an expiry in the past, which hiding gives to every completed row.
func (l *Layout) revived() string { return l.Mine("t") + " AND " + l.stillHidden() }

// stillHidden is the part of revived that does not select the queue.
func (l *Layout) stillHidden() string {
	d := l.d
	due := l.Column(RoleRetryAfter)
	condition := fmt.Sprintf("t.%s BETWEEN %s AND %s", l.Q(RoleRetryAfter), d.AddHours(d.Epoch(due), hiddenHours), d.AddHours(l.d.Now(due), hiddenHours))
	if l.mayShift(RoleExpiresAt) {
		condition += fmt.Sprintf(" AND t.%s <= %s", l.Q(RoleExpiresAt), l.d.Now(l.Column(RoleExpiresAt)))
	}
	return condition
}

// probedRows is the number of rows that ProbeRows reads.
const probedRows = 200

// Probe is what the first unprocessed rows of a queue show.
type Probe struct {
	Empty        bool
	MayBeRevived bool // a row is revived, or there are too many to tell
}

// ProbeRows reads the first unprocessed rows of the queue with one query.
func ProbeRows(ctx context.Context, l *Layout, db driver.Execer) (Probe, error) {
	each := "1"
	if HidesCompleted(l) { // a revived row weighs as much as probedRows others
		each = fmt.Sprintf("CASE WHEN %s THEN %d ELSE 1 END", l.stillHidden(), probedRows)
	}
	rows := fmt.Sprintf("SELECT %s AS settle_n FROM %s WHERE %s%s", each, l.d.Walked(l), l.Mine("t"), IndexOrder(l))
	var weight int64
	_, err := QueryLevel(ctx, l, db, "SELECT COALESCE(SUM(c.settle_n), 0) AS settle_a FROM ("+l.d.First(rows, probedRows)+") AS c", nil, &weight)
	return Probe{Empty: err == nil && weight == 0, MayBeRevived: err != nil || weight >= probedRows}, err
}

// FindRevived returns the ids of up to limit revived rows. It reads one range of the claim index per
// priority, and takes no locks.
func FindRevived(ctx context.Context, l *Layout, db driver.Execer, limit int) (ids []any, err error) {
	ranges, err := PriorityRanges(ctx, l, db)
	if err != nil {
		return nil, err
	}
	for _, r := range ranges {
		text := fmt.Sprintf("SELECT %s FROM %s WHERE %s%s", l.Out(RoleID, "t"), l.d.Walked(l), l.revived(), r.Where)
		step := driver.Step{Rows: func(rows driver.Rows) error {
			for len(ids) < limit && rows.Next() {
				var id any
				if err := rows.Scan(&id); err != nil {
					return err
				}
				ids = append(ids, id)
			}
			return nil
		}}
		step.SQL, step.Args, err = Bind(l.d, l.d.First(text, limit), Args{"group": l.GroupValue, "now": time.Now().UnixMicro(), "level": r.Level})
		if err != nil {
			return nil, err
		}
		if err := driver.Sequence(ctx, db, []driver.Step{step}); err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// RestoreRevived returns the step that gives revived rows their original due time and expiry. A row whose
// expiry is its time of completion gets none.
func RestoreRevived(l *Layout, ids []any) (step driver.Step, err error) {
	due := l.Q(RoleRetryAfter)
	set := []string{due + " = " + l.d.AddHours(due, -hiddenHours)}
	if l.mayShift(RoleExpiresAt) {
		set = append(set, l.Q(RoleExpiresAt)+" = "+l.restoredExpiry(l.Q(RoleExpiresAt), "NULL"))
	}
	// No index serves IS TRUE, so the rows are found by id.
	text := fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s AND (%s) IS TRUE", l.Ref(), strings.Join(set, ", "), l.Among("t"), l.revived())
	step.ByID = true
	step.SQL, step.Args, err = Bind(l.d, text, Args{"group": l.GroupValue, "now": time.Now().UnixMicro(), "among": l.d.List(ids)})
	return step, err
}
