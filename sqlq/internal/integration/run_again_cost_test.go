package integration_test

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestRunAgain_CopiesManyJobsWithFewStatements(t *testing.T) {
	eachCountedDatabase(t, func(t *testing.T, db *engine.Database) {
		const n = 250
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "a"))
		msgs := make([]settle.Message, n)
		for i := range msgs {
			msgs[i].Body = fmt.Append(nil, "order ", i)
		}
		msgs[120].Body = bytes.Repeat([]byte("large"), 30_000)
		require.NoError(t, q.Publish(t.Context(), msgs...))
		ids, err := q.SelectJobs(t.Context(), sqlq.JobFilter{State: sqlq.JobReady})
		require.NoError(t, err)
		sqltest.Exec(t, db, "UPDATE jobs SET processed_at = retry_after")

		tally := sqltest.CountStatements(db)
		run := func(once string, ids []string) (result sqlq.JobResult) {
			sent := tally.During(func() {
				result, err = q.ChangeJobs(t.Context(), ids, sqlq.JobChange{Action: sqlq.JobRunAgain, Once: once})
			})
			require.NoError(t, err)
			most := n / 5
			if once != "" { // a key with a period takes two statements
				most += 2 * len(ids)
			}
			assert.Less(t, sent, most, "once %q", once)
			return result
		}
		assert.Equal(t, n, run("", ids).Done)
		assert.Equal(t, 30, run("request", ids[:30]).Done)
		rest := run("request", ids)
		assert.Equal(t, [3]int{n - 30, 30, 0}, [3]int{rest.Done, rest.Skipped, rest.Failed})
		assert.ErrorIs(t, rest.Errors[0].Err, settle.ErrDuplicate)

		page, err := q.Jobs(t.Context(), sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobReady}, Limit: 1000})
		require.NoError(t, err)
		require.Len(t, page.Jobs, 2*n)
		for i, job := range page.Jobs {
			require.True(t, bytes.Equal(msgs[i%n].Body, job.Message.Body), "copy %d", i)
		}
	}, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB)
}
