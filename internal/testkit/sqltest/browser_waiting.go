package sqltest

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// browseWaiting tests the filters that cover several states, in one queue and in the whole table.
func browseWaiting(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	c := Open(t, q, browseRegistration)
	ids := oneJobPerState(t, q)
	ids["due"] = enqueue(t, q, settle.Message{Body: []byte("due"), Priority: 1})[0]
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionRetry, Delay: time.Hour, Cause: errors.New("timeout")}))
	require.NoError(t, q.Reschedule(t.Context(), ids["due"], 0))

	for _, test := range []struct {
		filter sqlq.JobFilter
		want   []string
	}{
		{sqlq.JobFilter{State: sqlq.JobWaiting}, []string{"ready", "due", "retrying", "scheduled"}},
		{sqlq.JobFilter{State: sqlq.JobUnfinished}, []string{"running", "ready", "due", "retrying", "scheduled"}},
		{sqlq.JobFilter{State: sqlq.JobWaiting, Failed: true}, []string{"retrying", "due"}},
		{sqlq.JobFilter{State: sqlq.JobReady, Failed: true}, []string{"due"}},
		{sqlq.JobFilter{State: sqlq.JobWaiting, Key: "u-scheduled"}, []string{"scheduled"}},
		{sqlq.JobFilter{State: sqlq.JobWaiting, Key: "u-running"}, nil},
	} {
		var want []string
		for _, body := range test.want {
			want = append(want, ids[sqlq.JobState(body)])
		}
		listed := allJobs(t, q, sqlq.JobQuery{JobFilter: test.filter, Limit: 1})
		assert.ElementsMatch(t, test.want, listed, "%+v", test.filter)
		if test.filter.Failed {
			assert.Equal(t, test.want, listed, "the jobs that are not due come first")
		}
		selected, err := q.SelectJobs(t.Context(), test.filter)
		require.NoError(t, err)
		assert.ElementsMatch(t, want, selected, "%+v", test.filter)

		whole := action.Filter{JobFilter: test.filter, Queues: []string{"main"}}
		assert.ElementsMatch(t, want, selectInTable(t, q, whole), "%+v", test.filter)
		page, err := q.TableJobs().Page(t.Context(), whole, "", 10, 0)
		require.NoError(t, err)
		listed = nil
		for _, job := range page.Jobs {
			listed = append(listed, job.ID)
		}
		assert.ElementsMatch(t, want, listed, "%+v", test.filter)
	}
	_, err := q.SelectJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobRunning, Failed: true})
	assert.ErrorContains(t, err, "use the State JobWaiting")

	unfinished := []string{ids["ready"], ids["due"], ids["retrying"], ids["scheduled"], ids["running"]}
	for _, action := range []sqlq.JobAction{sqlq.JobRunNow, sqlq.JobCancel} {
		r, err := q.ChangeJobs(t.Context(), unfinished, sqlq.JobChange{Action: action, IfState: sqlq.JobWaiting})
		require.NoError(t, err)
		assert.Equal(t, [2]int{4, 1}, [2]int{r.Done, r.Skipped}, action)
	}
	assert.Equal(t, []string{"running"}, allJobs(t, q, inState(sqlq.JobUnfinished)))
}

func selectInTable(t *testing.T, q *engine.Queue, f action.Filter) (ids []string) {
	t.Helper()
	parts, _, err := q.TableJobs().Select(t.Context(), f)
	require.NoError(t, err)
	for _, part := range parts {
		ids = append(ids, part.IDs...)
	}
	return ids
}

// browseMoving selects the waiting jobs while they are made due, the last one first.
func browseMoving(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	ids := enqueue(t, q, slices.Repeat([]settle.Message{{Body: []byte("{}"), Delay: time.Hour}}, 1250)...)
	moved := make(chan error, 1)
	go func() {
		var err error
		for end := len(ids); end > 0 && err == nil; end -= 50 {
			_, err = q.ChangeJobs(t.Context(), ids[end-50:end], sqlq.JobChange{Action: sqlq.JobRunNow})
		}
		moved <- err
	}()
	waiting := sqlq.JobFilter{State: sqlq.JobWaiting}
	for isLast := false; !isLast; {
		isLast = len(moved) > 0
		selected, err := q.SelectJobs(t.Context(), waiting)
		require.NoError(t, err)
		assert.Equal(t, len(ids), len(selected))
		assert.Equal(t, len(ids), len(selectInTable(t, q, action.Filter{JobFilter: waiting, Queues: []string{"main"}})))
	}
	require.NoError(t, <-moved)
}
