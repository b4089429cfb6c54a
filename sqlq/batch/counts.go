package batch

import (
	"context"
	"fmt"
	"slices"
	"strconv"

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

// What a row of a count stands for.
const (
	ofJobs = iota
	ofChildren
	ofErased
)

// finalStates has the final state of each category that has one.
var finalStates = [isAdded]sqlq.FinalState{
	isSucceeded: sqlq.FinalSucceeded, isDropped: sqlq.FinalDropped, isDead: sqlq.FinalDead, isExpired: sqlq.FinalExpired, isCancelled: sqlq.FinalCancelled,
}

// category returns the category of a member t in the job table.
func (s *store) category() string {
	return schema.MemberOutcome(s.layout, s.parts, func(outcome sqlq.FinalState) string {
		switch outcome {
		case schema.MemberPending:
			return strconv.Itoa(isPending)
		case schema.MemberUnknown:
			return strconv.Itoa(isUnknown)
		}
		return strconv.Itoa(slices.Index(finalStates[:], outcome))
	})
}

// countErased returns a query like countByCategory for the erased members whose outcome is known.
func (s *store) countErased() string {
	category := "CASE"
	for c, final := range finalStates {
		if final != "" {
			category += fmt.Sprintf(" WHEN part_key LIKE '%s%s %%' THEN %d", schema.ErasedPart, final, c)
		}
	}
	return fmt.Sprintf("SELECT %s ELSE %d END, %d, -sum(added) FROM %s WHERE batch_id = :id AND added < 0 GROUP BY 1", category, isUnknown, ofErased, s.parts)
}

// countByCategory returns a query for each category, the constant of, and the number of rows.
func (s *store) countByCategory(category string, of int, from string) string {
	if d, ok := s.db.Dialect.(schema.InMemorySorter); ok {
		return fmt.Sprintf("SELECT settle_value, %d, settle_n FROM (%s) AS c", of, d.CountBy(category, isAdded, from))
	}
	return fmt.Sprintf("SELECT %s, %d, count(*) FROM %s GROUP BY 1", category, of, from)
}

// count counts the members of a batch. It uses one statement, and so one snapshot: a member that
// moves between the job table and a dead-letter table is counted once. deadRows is how many of the dead
// members have not been erased.
func (s *store) count(ctx context.Context, ex driver.Execer, r row) (c Counts, deadRows int, err error) {
	child := fmt.Sprintf("CASE state WHEN '%s' THEN %d WHEN '%s' THEN %d WHEN '%s' THEN %d WHEN '%s' THEN %d ELSE %d END",
		Succeeded, isSucceeded, Failed, isFailedChild, Cancelled, isCancelled, Unknown, isUnknown, isPending)
	text := s.countByCategory(s.category(), ofJobs, s.members("", ":id")) +
		" UNION ALL " + s.countByCategory(child, ofChildren, s.batches+" WHERE parent_id = :id") + " UNION ALL " + s.countErased() +
		fmt.Sprintf(" UNION ALL SELECT %d, 0, COALESCE(sum(added), 0) FROM %s WHERE batch_id = :id AND part_key NOT LIKE '%s%%'", isAdded, s.parts, schema.ErasedPart)
	if r.deadTable != "" {
		text += fmt.Sprintf(" UNION ALL SELECT %d, 0, count(*) FROM %s", isDead, s.unprocessed(r.deadTable, ":id"))
	}
	deleted := 0 // the jobs that were added, minus those that exist
	fields := [...]*int{&c.Pending, &c.Succeeded, &c.Dropped, &c.Dead, &c.Expired, &c.Cancelled, &c.FailedChildren, &c.Unknown}
	err = s.query(ctx, ex, text, schema.Args{"id": r.ID}, func(rows driver.Rows) error {
		var category, of, n int
		if err := rows.Scan(&category, &of, &n); err != nil {
			return err
		}
		if category == isAdded {
			deleted += n
			return nil
		}
		if of != ofChildren {
			deleted -= n
		}
		if of == ofJobs && category == isDead {
			deadRows += n
		}
		*fields[category] += n
		return nil
	})
	c.Unknown += max(deleted, 0)
	c.Total = c.Pending + c.Succeeded + c.Failures() + c.Unknown
	return c, deadRows, err
}
