package batch

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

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

// erasedCategory returns the category of the erased members that a part stands for.
func erasedCategory() string {
	category := "CASE"
	for c, final := range finalStates {
		if final != "" {
			category += fmt.Sprintf(" WHEN part_key LIKE '%s%s %%' THEN %d", schema.ErasedPart, final, c)
		}
	}
	return fmt.Sprintf("%s ELSE %d END", category, isUnknown)
}

// countQuery returns a query for the members of the batch :id, or of the batches :among if several is true.
// Its columns are the batch's id, a category, what the row stands for, and a number. For one batch, the
// id is empty.
func (s *store) countQuery(deadTable string, several bool) string {
	var test, idType string
	switch {
	case !several:
		test = "= :id"
	case s.postgres():
		test, idType = "= ANY(CAST(:among AS text[]))", "text"
	default:
		test, idType = "IN :among", "BINARY" // which has no collation
	}
	group := func(column, category string, of int, n, from string) string {
		id, by := "''", "2"
		if several {
			id, by = "CAST("+column+" AS "+idType+")", "1, 2"
		}
		return fmt.Sprintf("SELECT %s, %s, %d, %s FROM %s GROUP BY %s", id, category, of, n, from, by)
	}
	count := func(column, category string, of int, from string) string {
		if d, ok := s.db.Dialect.(schema.InMemorySorter); ok {
			return fmt.Sprintf("SELECT '', settle_value, %d, settle_n FROM (%s) AS c", of, d.CountBy(category, isAdded, from))
		}
		return group(column, category, of, "count(*)", from)
	}
	member := s.column(schema.RoleBatch)
	child := fmt.Sprintf("CASE state WHEN '%s' THEN %d WHEN '%s' THEN %d WHEN '%s' THEN %d WHEN '%s' THEN %d ELSE %d END",
		Succeeded, isSucceeded, Failed, isFailedChild, Cancelled, isCancelled, Unknown, isUnknown, isPending)
	parts := s.parts + " WHERE batch_id " + test
	queries := []string{
		count(member, s.category(), ofJobs, s.membersWhere("", test)),
		count("parent_id", child, ofChildren, s.batches+" WHERE parent_id "+test),
		group("batch_id", erasedCategory(), ofErased, "-sum(added)", parts+" AND added < 0"),
		group("batch_id", strconv.Itoa(isAdded), ofJobs, "sum(added)", parts+" AND part_key NOT LIKE '"+schema.ErasedPart+"%'"),
	}
	if deadTable != "" {
		queries = append(queries, count(member, strconv.Itoa(isDead), ofJobs, s.membersWhere(deadTable, test)+" AND "+s.column(schema.RoleProcessedAt)+" IS NULL"))
	}
	return strings.Join(queries, " UNION ALL ")
}

// tally is the count of one batch.
type tally struct {
	Counts
	deadRows int // the dead members that have not been erased
	deleted  int // the jobs that were added, minus those that exist
}

func (t *tally) add(category, of, n int) {
	if category == isAdded {
		t.deleted += n
		return
	}
	if of != ofChildren {
		t.deleted -= n
	}
	if of == ofJobs && category == isDead {
		t.deadRows += n
	}
	*[...]*int{&t.Pending, &t.Succeeded, &t.Dropped, &t.Dead, &t.Expired, &t.Cancelled, &t.FailedChildren, &t.Unknown}[category] += n
}

// count fills in the counts of batches that have the same dead-letter table. It uses one statement, and so
// one snapshot: a member that moves between the job table and a dead-letter table is counted once.
// A [schema.InMemorySorter] takes only one batch.
func (s *store) count(ctx context.Context, ex driver.Execer, batches ...*row) error {
	query, fillIn := s.counting(batches...)
	err := s.query(ctx, ex, query.text, query.args, query.scan)
	fillIn()
	return err
}

// counting returns the query of [store.count], and the function that fills in the counts afterwards. deadRows is how
// many of the dead members have not been erased.
func (s *store) counting(batches ...*row) (query statement, fillIn func() (deadRows int)) {
	several := len(batches) > 1
	ids := make([]any, len(batches))
	tallies := make(map[string]*tally, len(batches))
	for i, r := range batches {
		ids[i] = r.ID
		tallies[r.ID] = new(tally)
	}
	query.text = s.countQuery(batches[0].deadTable, several)
	query.args = schema.Args{"id": ids[0], "among": s.db.Dialect.List(ids)}
	query.scan = func(rows driver.Rows) error {
		var id string
		var category, of, n int
		if err := rows.Scan(&id, &category, &of, &n); err != nil {
			return err
		}
		if !several {
			id = batches[0].ID
		}
		t := tallies[id]
		if t == nil {
			return fmt.Errorf("a member's batch id is stored as %q, which no batch has", id)
		}
		t.add(category, of, n)
		return nil
	}
	return query, func() (deadRows int) {
		for _, r := range batches {
			t := tallies[r.ID]
			t.Unknown += max(t.deleted, 0)
			t.Total = t.Pending + t.Succeeded + t.Failures() + t.Unknown
			r.Counts = t.Counts
			deadRows += t.deadRows
		}
		return deadRows
	}
}

// countUnfinished fills in the current counts of the unfinished batches.
func (s *store) countUnfinished(ctx context.Context, rows []row) error {
	most := len(rows)
	if _, ok := s.db.Dialect.(schema.InMemorySorter); ok { // grouping would sort all members
		most = 1
	}
	byDeadTable := make(map[string][]*row)
	for i, r := range rows {
		if r.Finished.IsZero() {
			byDeadTable[r.deadTable] = append(byDeadTable[r.deadTable], &rows[i])
		}
	}
	for _, all := range byDeadTable {
		for some := range slices.Chunk(all, most) {
			if err := s.count(ctx, s.db.DB, some...); err != nil {
				return err
			}
		}
	}
	return nil
}
