package deadletter_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
)

func TestDeprecatedNames_StillRedrive(t *testing.T) {
	ctx := t.Context()
	dead := failedOrders(ctx)
	result, err := deadletter.SendBack(ctx, dead, deadletter.Filter{Cause: "timeout"}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 2, result.Done)

	letters, _, err := deadletter.List(ctx, dead, deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 1)
	require.NoError(t, deadletter.SendBackEdited(ctx, dead, letters[0].ID, deadletter.Edit{Body: []byte("order")}))
	_, err = deadletter.Get(ctx, dead, letters[0].ID)
	require.ErrorIs(t, err, deadletter.ErrNotFound)
}
