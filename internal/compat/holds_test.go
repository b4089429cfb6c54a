package compat

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

// The release enqueued a job with UniqueFor, released its key, and enqueued another job with that key.
func TestReleasedHolds_AreDeletedOnlyWithTheirOwner(t *testing.T) {
	eachWorkflowsFixture(t, func(t *testing.T, f fixture) {
		a := f.app()
		enqueueAfterDeleting := func(key string) error {
			result, err := a.DeleteJobs(t.Context(), sqlq.JobFilter{Key: key})
			require.NoError(t, err)
			require.EqualValues(t, 1, result.Done, key)
			_, err = task.Enqueue(t.Context(), a.EnqueueOnly("held jobs"), "new", job.UniqueFor("order 7", century), job.ReportDuplicate())
			return err
		}
		assert.ErrorIs(t, enqueueAfterDeleting("former owner"), settle.ErrDuplicate)
		assert.NoError(t, enqueueAfterDeleting("owner"))
	})
}

// The release's outbox has one record in the state "sent", and an unsent one with UniqueFor.
func TestReleasedHolds_AreErasedWithTheirRecord(t *testing.T) {
	eachWorkflowsFixture(t, func(t *testing.T, f fixture) {
		box := f.outbox()
		counts, err := box.Count(t.Context())
		require.NoError(t, err)
		assert.Equal(t, outbox.Counts{Waiting: 1}, counts)
		purged, err := box.Purge(t.Context(), 0)
		require.NoError(t, err)
		assert.EqualValues(t, 1, purged, "the sent record")

		enqueue := func() error {
			_, err := task.Enqueue(t.Context(), box.Publisher(), "new", job.To("orders"), job.UniqueFor("order 7", century), job.ReportDuplicate())
			return err
		}
		require.ErrorIs(t, enqueue(), settle.ErrDuplicate)
		erased, err := box.Erase(t.Context(), sqlq.JobFilter{Key: "owner"})
		require.NoError(t, err)
		require.EqualValues(t, 1, erased)
		assert.NoError(t, enqueue())
	})
}
