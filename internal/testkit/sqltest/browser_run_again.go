package sqltest

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func browseRunAgain(t *testing.T, db *engine.Database, table sqlq.Table) {
	q := Create(t, db, table)
	want := settle.Message{Body: []byte("pay"), Type: "charge", Priority: 3, Headers: settle.Headers{"tenant": "acme"}}
	first := want
	first.ID = "order-7"
	ids := enqueue(t, q, first, settle.Message{Body: []byte("waiting")})
	require.NoError(t, q.Cancel(t.Context(), ids[0]))

	result, err := q.ChangeJobs(t.Context(), append(ids, ids[0], "nonsense"), sqlq.JobChange{Action: sqlq.JobRunAgain})
	require.NoError(t, err)
	assert.Equal(t, [3]int{1, 2, 0}, [3]int{result.Done, result.Skipped, result.Failed})
	assert.Equal(t, []string{"pay"}, allJobs(t, q, inState(sqlq.JobCompleted)), "the original stays completed")
	page, err := q.Jobs(t.Context(), inState(sqlq.JobReady))
	require.NoError(t, err)
	require.Len(t, page.Jobs, 2)
	assert.Equal(t, want, page.Jobs[0].Message)

	once := sqlq.JobChange{Action: sqlq.JobRunAgain, Once: "a request"}
	result, err = q.ChangeJobs(t.Context(), ids[:1], once)
	require.NoError(t, err)
	require.Equal(t, 1, result.Done, result.Errors)
	result, err = q.ChangeJobs(t.Context(), ids[:1], once)
	require.NoError(t, err)
	require.Equal(t, 1, result.Skipped)
	assert.ErrorIs(t, result.Errors[0].Err, settle.ErrDuplicate)
	page, err = q.Jobs(t.Context(), inState(sqlq.JobReady))
	require.NoError(t, err)
	require.Len(t, page.Jobs, 3)
	assert.Equal(t, want, page.Jobs[1].Message)
	assert.Empty(t, page.Jobs[1].UniqueKey)

	copies := func(c sqlq.JobChange) int {
		c.Action = sqlq.JobRunAgain
		result, err := q.ChangeJobs(t.Context(), ids[:1], c)
		require.NoError(t, err)
		require.Zero(t, result.Failed, result.Errors)
		return result.Done
	}
	assert.Zero(t, copies(sqlq.JobChange{Once: once.Once, AsOf: page.AsOf}), "the request was applied without AsOf")
	for range 2 {
		page, err = q.Jobs(t.Context(), inState(sqlq.JobCompleted))
		require.NoError(t, err)
		assert.Equal(t, 1, copies(sqlq.JobChange{Once: "first", AsOf: page.AsOf}))
		assert.Zero(t, copies(sqlq.JobChange{Once: "second", AsOf: page.AsOf}))
	}
	_, err = q.ChangeJobs(t.Context(), ids[:1], sqlq.JobChange{Action: sqlq.JobRunAgain, AsOf: "yesterday"})
	assert.ErrorContains(t, err, "AsOf")
}
