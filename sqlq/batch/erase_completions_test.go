package batch

import (
	"context"
	"encoding/base64"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func (f *fixture) eraseInTable(filter sqlq.JobFilter) sqlq.JobResult {
	f.t.Helper()
	r, err := f.queue("work").DeleteTableJobs(f.t.Context(), nil, filter, action.Groups{})
	require.NoError(f.t, err)
	return r
}

func TestDeleteJobs_DeletesStoredCompletionJobs(t *testing.T) {
	eachDatabaseIn(t, nil, func(t *testing.T, f *fixture) {
		const address = "ann@example.com"
		f.db.Middleware = []settle.PublishMiddleware{requireTenant} // so that the batch stores each job twice
		ctx := context.WithValue(t.Context(), tenantKey{}, "eu")
		b, err := f.Create(ctx, OnFinish(done, address), OnFinish(done, "audit"), OnSuccess(done, address))
		require.NoError(t, err)
		_, err = member.Enqueue(ctx, b, address)
		require.NoError(t, err)
		require.NoError(t, b.Close(ctx))

		for _, filter := range []sqlq.JobFilter{
			{Text: address, State: sqlq.JobCompleted},
			{Text: address, State: sqlq.JobWaiting, Failed: true},
			{Text: address, Type: "other"},
		} {
			assert.Zero(t, f.eraseInTable(filter).Total, "%+v", filter)
		}
		r, err := f.queue("other").DeleteJobs(ctx, sqlq.JobFilter{Text: address})
		require.NoError(t, err)
		assert.Zero(t, r.Total, "they go to another queue")

		assert.Equal(t, sqlq.JobResult{Total: 3, Done: 3}, f.eraseInTable(sqlq.JobFilter{Text: address}))
		assert.NotContains(t, sqltest.Dump(t, f.db, "jobs_batches"), base64.StdEncoding.EncodeToString([]byte(`"`+address+`"`)))
		assert.Zero(t, f.eraseInTable(sqlq.JobFilter{Text: address}).Total)
		f.finishes(b, Failed, Counts{Total: 1, Cancelled: 1}, "audit")
	})
}

func TestDeleteJobsIn_DeletesCompletionJobsOfOneQueueOrNone(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		ctx := t.Context()
		b := f.create(OnFinish(done, "ann", job.Key("ann")), OnFinish(done, "bob", job.Key("bob")))
		for key, outcome := range map[string]error{"ann": nil, "bob": assert.AnError} {
			err := f.db.Commit(ctx, func(tx engine.Execer) error {
				r, err := f.queue("done").DeleteJobsIn(ctx, tx, sqlq.JobFilter{Key: key, State: sqlq.JobWaiting})
				assert.NoError(t, err)
				assert.Equal(t, 1, r.Done)
				return outcome
			})
			require.ErrorIs(t, err, outcome)
		}
		require.NoError(t, b.Close(ctx))
		f.finishes(b, Succeeded, Counts{}, "bob")
	})
}

func TestDeleteJobs_NamesTheParentThatStaysOpen(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		var open []string
		for _, isEnqueued := range []bool{true, false} {
			for _, isClosed := range []bool{true, false} {
				parent := f.open("ok")
				stage := f.create(Parent(parent), OnFinish(done, "ann"))
				if isClosed {
					require.NoError(t, parent.Close(t.Context()))
				} else {
					open = append(open, parent.id)
				}
				if isEnqueued {
					require.NoError(t, stage.Close(t.Context()))
					f.poll()
				}
			}
		}
		require.Len(t, f.completions(), 2)
		r := f.eraseInTable(sqlq.JobFilter{Text: `"ann"`})
		assert.Equal(t, 4, r.Done)
		assert.ElementsMatch(t, open, r.OpenBatches)
	})
}

func TestDeleteJobs_DoesNotReplaceOnUnknownWithOnFailure(t *testing.T) {
	each(t, func(t *testing.T, f *fixture) {
		b := f.create(OnUnknown(done, "ann"), OnFailure(done, "failure"), OnFinish(done, "finish"))
		_, err := member.Enqueue(t.Context(), b, "ok")
		require.NoError(t, err)
		f.sql("DELETE FROM jobs")
		assert.Equal(t, 1, f.eraseInTable(sqlq.JobFilter{Text: "ann"}).Done)
		require.NoError(t, b.Close(t.Context()))
		f.finishes(b, Unknown, Counts{Total: 1, Unknown: 1}, "finish")
	}, sqltest.SQLite)
}

func TestDeleteJobs_ReportsABatchThatFinishesMeanwhile(t *testing.T) {
	eachDatabase(t, func(t *testing.T, f *fixture) {
		b := f.create(OnFinish(done, "ann"))
		plan, err := f.queue("done").TableJobs().(action.Eraser).PlanErasure(t.Context(), sqlq.JobFilter{Text: "ann"}, nil, action.ErasureScope{})
		require.NoError(t, err)
		require.NoError(t, b.Close(t.Context()))
		f.poll()
		r, err := plan.Apply(t.Context(), nil)
		require.NoError(t, err)
		require.Equal(t, 1, r.Skipped)
		assert.ErrorIs(t, r.Errors[0].Err, sqlq.ErrInFlight)
	})
}
