package app_test

import (
	"context"
	"math/big"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
)

// The JSON methods of big.Int need an address, which a struct in an interface value lacks.
func TestSetResult_KeepsAZeroValueWithPointerMethods(t *testing.T) {
	t.Parallel()
	type total struct{ Wei big.Int }
	a, _ := migrated(t, openSQLite(t), app.Config{})
	q := a.Queue("sums", 1)
	sum := job.Define[string]("sum")
	sum.Work(a.Router, func(ctx context.Context, _ string, _ *settle.Delivery) error {
		return job.SetResult(ctx, total{Wei: *big.NewInt(0)})
	})
	id, err := sum.Enqueue(t.Context(), q, "")
	require.NoError(t, err)
	defer start(t, a.Run)()
	result, err := job.Wait[total](bounded(t), q, id)
	require.NoError(t, err)
	assert.Equal(t, "0", result.Wei.String())
}
