package job_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestErrNotFound_NamesTheQueueOfARoutedJob(t *testing.T) {
	routed := job.Define[string]("routed", job.Defaults(job.To("emails")))
	eachShop(t, time.Minute, func(t *testing.T, s *shop) {
		ctx := t.Context()
		id := enqueue(t, s.queue, routed, "")
		errs := map[string]error{
			"Cancel":           s.queue.Cancel(ctx, id),
			"Reschedule":       s.queue.Reschedule(ctx, id, time.Hour),
			"SetPriority":      s.queue.SetPriority(ctx, id, 1),
			"Job":              errOf(s.queue.Job(ctx, id, "")),
			"Job, dead letter": errOf(s.queue.Job(ctx, id, "default.dead")),
			"Result":           errOf(job.Result[int](ctx, s.queue, id)),
			"Wait":             errOf(wait[int](t, s, id)),
		}
		for _, action := range []sqlq.JobAction{sqlq.JobCancel, sqlq.JobRunNow, sqlq.JobRunAgain} {
			result, err := s.queue.ChangeJobs(ctx, []string{id, "987654"}, sqlq.JobChange{Action: action})
			require.NoError(t, err)
			require.Len(t, result.Errors, 2)
			errs[string(action)] = result.Errors[0].Err
			assert.ErrorIs(t, result.Errors[1].Err, sqlq.ErrNotFound)
			assert.NotContains(t, result.Errors[1].Err.Error(), "it is in")
		}
		tx, err := s.pool.BeginTx(ctx, nil)
		require.NoError(t, err)
		defer tx.Rollback()
		errs["CancelIn"] = s.queue.CancelIn(ctx, s.execer(tx), id)
		errs["RescheduleIn"] = s.queue.RescheduleIn(ctx, s.execer(tx), id, time.Hour)
		errs["SetPriorityIn"] = s.queue.SetPriorityIn(ctx, s.execer(tx), id, 1)
		require.NoError(t, tx.Commit())

		for name, err := range errs {
			assert.ErrorIs(t, err, sqlq.ErrNotFound, name)
			assert.ErrorContains(t, err, `it is in the queue "emails"`, name)
		}
		info, err := s.queue.Get(ctx, id)
		require.NoError(t, err)
		assert.Equal(t, "emails", info.Group)
		assert.Empty(t, info.Final)
	})
}
