package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func inState(state sqlq.JobState) action.Filter {
	return action.Filter{JobFilter: sqlq.JobFilter{State: state}}
}

// listTable reads all pages, two jobs at a time. It returns "queue:type" for each job, and the totals.
func listTable(t *testing.T, q *engine.Queue, f action.Filter) (jobs []string, totals []int) {
	t.Helper()
	var page action.Page
	for more := true; more; more = page.Next != "" {
		var err error
		page, err = q.TableJobs().Page(t.Context(), f, page.Next, 2, 10)
		require.NoError(t, err)
		for _, j := range page.Jobs {
			jobs = append(jobs, j.Queue+":"+j.Message.Type)
		}
	}
	for _, c := range page.Counts {
		totals = append(totals, c.N)
	}
	return jobs, totals
}

func TestTableJobs_ListsAndCountsEveryStateAcrossQueues(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		ctx := t.Context()
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		ids := make(map[string]string)
		for _, m := range []settle.Message{
			{To: "a", Type: "first", Unique: settle.Unique{Key: "held", For: time.Hour}},
			{To: "b", Type: "second", Key: "ann", Body: []byte("a long Needle")},
			{To: "orders/cancel", Type: "third"},
			{To: "a", Type: "later", Delay: 48 * time.Hour},
			{To: "b", Type: "retry", Delay: 24 * time.Hour},
			{To: "b", Type: "run"},
			{To: "c", Type: "done"},
			{To: "a.dead", Type: "usual"},
			{To: "failed", Type: "custom"},
		} {
			receipts, err := q.Enqueue(ctx, m)
			require.NoError(t, err)
			ids[m.Type] = receipts[0].ID
		}
		require.NoError(t, q.WithQueue("c").Cancel(ctx, ids["done"]))
		sqltest.Exec(t, db, "UPDATE jobs SET attempt = 2 WHERE id = "+ids["retry"])
		lease := fmt.Sprintf("SELECT r FROM (SELECT retry_after AS r FROM jobs WHERE id = %s) AS x", ids["later"])
		sqltest.Exec(t, db, fmt.Sprintf("UPDATE jobs SET attempt = 2, locked_until = (%s) WHERE id = %s", lease, ids["run"]))

		for state, want := range map[sqlq.JobState][]string{
			sqlq.JobReady: {"orders/cancel:third", "b:second", "a:first"}, sqlq.JobScheduled: {"a:later"}, sqlq.JobRetrying: {"b:retry"},
			sqlq.JobRunning: {"b:run"}, sqlq.JobCompleted: {"c:done"}, sqlq.JobDead: {"b:custom", "a:usual"},
		} {
			f := inState(state)
			f.Owners = map[string][]string{"failed": {"b"}}
			jobs, totals := listTable(t, q, f)
			assert.Equal(t, want, jobs, state)
			assert.Equal(t, []int{3, 1, 1, 1, 1, 2}, totals, state)
		}

		for _, f := range []action.Filter{
			{JobFilter: sqlq.JobFilter{Type: "second"}},
			{JobFilter: sqlq.JobFilter{Key: "ann"}},
			{JobFilter: sqlq.JobFilter{Text: "needle"}},
			{IDs: []string{ids["second"], ids["later"], "no number"}},
		} {
			f.State = sqlq.JobReady
			jobs, _ := listTable(t, q, f)
			assert.Equal(t, []string{"b:second"}, jobs, f)
		}

		now := time.Now()
		f := inState(sqlq.JobRetrying)
		f.Since = now.Add(12 * time.Hour)
		f.Until = now.Add(36 * time.Hour)
		jobs, totals := listTable(t, q, f)
		assert.Equal(t, []string{"b:retry"}, jobs)
		assert.Equal(t, []int{0, 0, 1, 0, 0, 0}, totals)
		f = inState(sqlq.JobCompleted)
		f.Since = now.Add(-time.Hour)
		jobs, _ = listTable(t, q, f)
		assert.Equal(t, []string{"c:done"}, jobs)
		f.Since, f.Until = time.Time{}, f.Since
		jobs, _ = listTable(t, q, f)
		assert.Empty(t, jobs)

		f = inState(sqlq.JobReady)
		page, err := q.TableJobs().Page(ctx, f, "", 1, 1)
		require.NoError(t, err)
		require.NoError(t, q.Publish(ctx, settle.Message{}))
		f.AsOf = page.AsOf
		f.Type = "first"
		parts, _, err := q.TableJobs().Select(ctx, f)
		require.NoError(t, err)
		assert.Equal(t, []action.Part{{Queue: "a", Group: "a", IDs: []string{ids["first"]}}}, parts)
		f.Type = ""
		parts, _, err = q.TableJobs().Select(ctx, f)
		require.NoError(t, err)
		assert.Len(t, parts[0].IDs, 1, "AsOf excludes the new job")

		_, err = q.TableJobs().Page(ctx, f, "no number", 1, 1)
		assert.ErrorContains(t, err, "start at the first page")
	})
}

func TestTableJobs_ReadsATableWithFewColumns(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Table{Name: "bare", ID: "id", Payload: "payload", LockedUntil: "locked_until", Group: "queue", GroupValue: "a"})
		require.NoError(t, q.Publish(t.Context(), settle.Message{}, settle.Message{To: "b"}, settle.Message{To: "b.dlq"}))
		f := inState(sqlq.JobReady)
		jobs, totals := listTable(t, q, f)
		assert.Equal(t, []string{"b:", "a:"}, jobs)
		assert.Equal(t, []int{2, 0, 0, 0, 0, 1}, totals)

		f.Since = time.Now()
		_, err := q.TableJobs().Page(t.Context(), f, "", 1, 1)
		assert.ErrorContains(t, err, "cannot filter by time")
	})
}
