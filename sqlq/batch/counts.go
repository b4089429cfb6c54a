package batch

import (
	"context"
	"fmt"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Counts are the members of a batch by state. A child batch is one member. Total is the sum of the
// other fields.
type Counts struct {
	Total int `json:"total"`
	// Pending members are waiting, running, snoozed or between retries.
	Pending   int `json:"pending"`
	Succeeded int `json:"succeeded"`
	Dropped   int `json:"dropped"`
	Dead      int `json:"dead"`
	Expired   int `json:"expired"`
	Cancelled int `json:"cancelled"`
	// FailedChildren are the child batches in the state [Failed].
	FailedChildren int `json:"failed_children"`
	// Unknown members ended without a record of how: their rows were deleted, a worker without the
	// job record acked or dropped them, or a consumer of dead letters did.
	Unknown int `json:"unknown"`
}

// Failures returns the number of members that are known to have ended without success.
func (c Counts) Failures() int {
	return c.Dropped + c.Dead + c.Expired + c.Cancelled + c.FailedChildren
}

// The categories of members in SQL. They are numbers, because MySQL rejects a UNION of texts with
// different collations.
const (
	isPending = iota
	isSucceeded
	isDropped
	isDead
	isExpired
	isCancelled
	isFailedChild
	isUnknown
	isAdded // not a category: the sum of the parts
)

// finalStates has the final state of each category that has one.
var finalStates = [isAdded]sqlq.FinalState{
	isSucceeded: sqlq.FinalSucceeded, isDropped: sqlq.FinalDropped, isDead: sqlq.FinalDead, isExpired: sqlq.FinalExpired, isCancelled: sqlq.FinalCancelled,
}

// category returns the category of a member t in the job table. A processed row that says "dead"
// was redriven and then handled by an older release, so its outcome is unknown. So is that of a dead
// letter that a consumer has processed: it is outside the batch's queues, and has had two attempts.
func (s *store) category() string {
	text := fmt.Sprintf("CASE WHEN %s IS NULL THEN CASE WHEN %s THEN %d ELSE %d END", s.column(schema.RoleProcessedAt), s.live(), isPending, isDead)
	text += fmt.Sprintf(" WHEN %s > 2 AND (%s) IS NOT TRUE THEN %d", s.column(schema.RoleAttempt), s.live(), isUnknown)
	for _, c := range []int{isSucceeded, isDropped, isExpired, isCancelled} {
		text += fmt.Sprintf(" WHEN %s = '%s' THEN %d", s.column(schema.RoleFinalState), finalStates[c], c)
	}
	return fmt.Sprintf("%s ELSE %d END", text, isUnknown)
}

// countByCategory returns a query for each category, the constant isChild, and the number of rows.
func (s *store) countByCategory(category string, isChild int, from string) string {
	if d, ok := s.db.Dialect.(schema.InMemorySorter); ok {
		return fmt.Sprintf("SELECT settle_value, %d, settle_n FROM (%s) AS c", isChild, d.CountBy(category, isAdded, from))
	}
	return fmt.Sprintf("SELECT %s, %d, count(*) FROM %s GROUP BY 1", category, isChild, from)
}

// count counts the members of a batch. It uses one statement, and so one snapshot: a member that
// moves between the job table and a dead-letter table is counted once.
func (s *store) count(ctx context.Context, ex driver.Execer, r row) (Counts, error) {
	child := fmt.Sprintf("CASE state WHEN '%s' THEN %d WHEN '%s' THEN %d WHEN '%s' THEN %d WHEN '%s' THEN %d ELSE %d END",
		Succeeded, isSucceeded, Failed, isFailedChild, Cancelled, isCancelled, Unknown, isUnknown, isPending)
	text := s.countByCategory(s.category(), 0, s.members("", ":id")) +
		" UNION ALL " + s.countByCategory(child, 1, s.batches+" WHERE parent_id = :id") +
		fmt.Sprintf(" UNION ALL SELECT %d, 0, COALESCE(sum(added), 0) FROM %s WHERE batch_id = :id", isAdded, s.parts)
	if r.deadTable != "" {
		text += fmt.Sprintf(" UNION ALL SELECT %d, 0, count(*) FROM %s", isDead, s.unprocessed(r.deadTable, ":id"))
	}
	var c Counts
	deleted := 0 // the jobs that were added, minus those that exist
	fields := [...]*int{&c.Pending, &c.Succeeded, &c.Dropped, &c.Dead, &c.Expired, &c.Cancelled, &c.FailedChildren, &c.Unknown}
	err := s.query(ctx, ex, text, schema.Args{"id": r.ID}, func(rows driver.Rows) error {
		var category, isChild, n int
		if err := rows.Scan(&category, &isChild, &n); err != nil {
			return err
		}
		if category == isAdded {
			deleted += n
			return nil
		}
		if isChild == 0 {
			deleted -= n
		}
		*fields[category] += n
		return nil
	})
	c.Unknown += max(deleted, 0)
	c.Total = c.Pending + c.Succeeded + c.Failures() + c.Unknown
	return c, err
}
