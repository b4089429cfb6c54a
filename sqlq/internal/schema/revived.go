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

// revived returns the condition that a row t is revived, and would be due if it were not hidden. Only
// the expiry tells it from a message that was published with such a delay.
func (l *Layout) revived() string { return l.Mine("t") + " AND " + l.stillHidden() }

// stillHidden is the part of revived that does not select the queue.
func (l *Layout) stillHidden() string {
	d := l.d.(TimeShifter)
	due := l.Column(RoleRetryAfter)
	condition := fmt.Sprintf("t.%s BETWEEN %s AND %s", l.Q(RoleRetryAfter), d.AddHours(d.Epoch(due), hiddenHours), d.AddHours(l.d.Now(due), hiddenHours))
	if l.mayShift(RoleExpiresAt) {
		condition += fmt.Sprintf(" AND t.%s <= %s", l.Q(RoleExpiresAt), l.d.Now(l.Column(RoleExpiresAt)))
	}
	return condition
}

// probedRows is the number of rows per queue that MayHaveRevived reads.
const probedRows = 200

// MayHaveRevived returns the indexes of the queues that have a revived row, or too many rows to tell.
// It sends one query.
func MayHaveRevived(ctx context.Context, db driver.Execer, queues []*Layout) (found []int, err error) {
	args := Args{"now": time.Now().UnixMicro()}
	probes := make([]string, len(queues))
	weights := make([]int64, len(queues)) // a revived row weighs as much as probedRows others
	into := make([]any, len(queues))
	for i, l := range queues {
		name := fmt.Sprint("group", i)
		args[name] = l.GroupValue
		rows := fmt.Sprintf("SELECT CASE WHEN %s THEN %d ELSE 1 END AS settle_n FROM %s WHERE %s",
			l.stillHidden(), probedRows, l.d.Walked(l), l.InRound(":"+name).Mine("t"))
		probes[i] = fmt.Sprintf("(SELECT COALESCE(SUM(c.settle_n), 0) FROM (%s) AS c)", l.d.First(rows, probedRows))
		into[i] = &weights[i]
	}
	query, values, err := Bind(queues[0].d, "SELECT "+strings.Join(probes, ", "), args)
	if err != nil {
		return nil, err
	}
	if _, err := driver.QueryOne(ctx, db, query, values, into...); err != nil {
		return nil, err
	}
	for i, weight := range weights {
		if weight >= probedRows {
			found = append(found, i)
		}
	}
	return found, nil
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

// RestoreRevived returns the step that gives revived rows their original due time and expiry. Release
// bac4fa6 replaced the expiry with the time of completion, so its rows get none.
func RestoreRevived(l *Layout, ids []any) (step driver.Step, err error) {
	due := l.Q(RoleRetryAfter)
	set := []string{due + " = " + l.d.(TimeShifter).AddHours(due, -hiddenHours)}
	if l.mayShift(RoleExpiresAt) {
		set = append(set, l.Q(RoleExpiresAt)+" = "+l.restoredExpiry(l.Q(RoleExpiresAt), "NULL"))
	}
	// No index serves IS TRUE, so the rows are found by id.
	text := fmt.Sprintf("UPDATE %s AS t SET %s WHERE %s AND (%s) IS TRUE", l.Ref(), strings.Join(set, ", "), l.Among("t"), l.revived())
	step.ByID = true
	step.SQL, step.Args, err = Bind(l.d, text, Args{"group": l.GroupValue, "now": time.Now().UnixMicro(), "among": l.d.List(ids)})
	return step, err
}
