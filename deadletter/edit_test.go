package deadletter_test

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
)

func TestRedriveEdited_SparesALetterThatFailedAfterUntil(t *testing.T) {
	var broker settlemem.Broker
	orders := broker.Queue("orders")
	failed := time.UnixMilli(1_700_000_000_000)
	headers := settle.Headers{settle.HeaderDeadSource: orders.Name(), settle.HeaderDeadAt: strconv.FormatInt(failed.UnixMilli(), 10)}
	require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{Headers: headers}))
	dead := orders.DeadLetters("orders.dead")

	require.ErrorIs(t, deadletter.RedriveEdited(t.Context(), dead, "1", deadletter.Edit{Until: failed}), deadletter.ErrNotFound)
	assert.Zero(t, orders.Len())
	require.NoError(t, deadletter.RedriveEdited(t.Context(), dead, "1", deadletter.Edit{Until: failed.Add(time.Millisecond)}))
	assert.Equal(t, 1, orders.Len())
}
