package batch

import (
	"encoding/base64"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestDeleteJobs_KeepsTheCountsOfMembers(t *testing.T) {
	eachDatabaseIn(t, nil, func(t *testing.T, f *fixture) {
		mixed := f.closed("ok", "ok", "drop", "dead", "later")
		good := f.open("ok", "ok")
		stop := f.consume(f.queue("work"), handle)
		f.awaitCounts(mixed, Counts{Total: 5, Pending: 1, Succeeded: 2, Dropped: 1, Dead: 1})
		f.awaitCounts(good, Counts{Total: 2, Succeeded: 2})
		stop()

		// The description of a queue may omit the columns of batches.
		standard := engine.NewQueue(f.testDB.Database, sqlq.Standard("jobs", "work"))
		r, err := standard.DeleteJobs(t.Context(), sqlq.JobFilter{Text: "drop"})
		require.NoError(t, err)
		require.Equal(t, 1, r.Done)
		r, err = f.queue("work").DeleteJobs(t.Context(), sqlq.JobFilter{Type: member.Name(), DeadLetter: options.DeadLetter})
		require.NoError(t, err)
		require.Equal(t, 6, r.Done)
		assert.Zero(t, sqltest.One[int](t, f.db, "SELECT count(*) FROM jobs"))

		// A release that only sums the parts misses the failures, and not the successes.
		const sum = "SELECT sum(added) FROM jobs_batch_parts WHERE batch_id = "
		assert.Equal(t, 3, sqltest.One[int](t, f.db, sum+"'"+mixed.id+"'"))
		assert.Zero(t, sqltest.One[int](t, f.db, sum+"'"+good.id+"'"))

		f.finishes(mixed, Failed, Counts{Total: 5, Succeeded: 2, Dropped: 1, Dead: 1, Cancelled: 1}, "finish", "failure")
		require.NoError(t, good.Close(t.Context()))
		f.finishes(good, Succeeded, Counts{Total: 2, Succeeded: 2}, "finish", "success")
	})
}

func TestDeleteJobs_LeavesNoCopyOfACompletionJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		const secret = "secret"
		b, err := f.Create(t.Context(), OnFinish(done, secret, job.Key(secret), job.Header("name", secret)), OnFailure(done, secret))
		require.NoError(t, err)
		require.NoError(t, b.Close(t.Context()))
		f.finishes(b, Succeeded, Counts{}, secret)

		r, err := f.queue("done").DeleteJobs(t.Context(), sqlq.JobFilter{Text: secret})
		require.NoError(t, err)
		assert.Equal(t, 1, r.Done)
		stored := sqltest.Dump(t, f.db, "jobs_batches")
		assert.NotContains(t, stored, secret)
		assert.NotContains(t, stored, base64.StdEncoding.EncodeToString([]byte(`"`+secret+`"`)))
	})
}
