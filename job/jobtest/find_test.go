package jobtest_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
)

func TestFind_WorksInMemory(t *testing.T) {
	checkout := job.Define[int]("checkout")
	queue := new(settlemem.Broker).Queue("orders")
	_, err := checkout.Find(t.Context(), queue, "42")
	require.ErrorIs(t, err, sqlq.ErrNotFound)

	first, err := checkout.Enqueue(t.Context(), queue, 1, job.UniqueWhileKept("42"))
	require.NoError(t, err)
	second, err := checkout.Enqueue(t.Context(), queue, 2, job.UniqueWhileKept("42"))
	require.NoError(t, err)
	assert.Equal(t, first, second)
	assert.Equal(t, 1, jobtest.RequireEnqueued(t, queue, checkout).Args)

	plain, err := checkout.Enqueue(t.Context(), queue, 3, job.Unique("43"))
	require.NoError(t, err)
	for key, want := range map[string]string{"42": first, "43": plain} {
		found, err := checkout.Find(t.Context(), queue, key)
		require.NoError(t, err)
		assert.Equal(t, want, found)
	}
}
