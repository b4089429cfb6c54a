package integration_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestDeleteJobs_FailsIfTheAccountCannotReadTheBatches(t *testing.T) {
	eachAccount(t, func(t *testing.T, owner *engine.Database, account func(string) *engine.Database) {
		ctx := t.Context()
		table := sqlq.Jobs("jobs", "main")
		q := sqltest.Create(t, owner, table)
		restricted := engine.NewQueue(account("SELECT, UPDATE, DELETE"), table)
		ann := sqlq.JobFilter{Key: "ann"}
		require.NoError(t, q.Publish(ctx, settle.Message{Key: "ann"}))
		r, err := restricted.DeleteJobs(ctx, ann)
		require.NoError(t, err, "there are no batches")
		assert.Equal(t, 1, r.Done)

		batches := batch.New(q, batch.Options{})
		require.NoError(t, batches.CreateTable(ctx))
		greet := job.Define[string]("greet")
		b, err := batches.Create(ctx, batch.OnFinish(greet, "ann", job.Key("ann")))
		require.NoError(t, err)
		member, err := greet.Enqueue(ctx, b, "bob")
		require.NoError(t, err)

		_, err = restricted.DeleteJobs(ctx, ann)
		assert.ErrorContains(t, err, "jobs_batches")
		// Without its count, the batch would never finish.
		r, _ = restricted.ChangeJobs(ctx, []string{member}, sqlq.JobChange{Action: sqlq.JobDelete})
		assert.Zero(t, r.Done)
		assert.Equal(t, 1, sqltest.One[int](t, owner, "SELECT count(*) FROM jobs"))
	})
}
