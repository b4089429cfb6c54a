package settlemem_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
)

func TestDelete_DoesNotCountLetterThatWasRedrivenMeanwhile(t *testing.T) {
	var broker settlemem.Broker
	require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{}))
	dead := broker.Queue("orders").DeadLetters("orders.dead")
	r, err := deadletter.Delete(t.Context(), dead, deadletter.Filter{Only: func(*deadletter.Letter) bool {
		_, err := deadletter.Redrive(t.Context(), dead, deadletter.Filter{}, deadletter.Options{To: "orders"})
		return assert.NoError(t, err)
	}}, deadletter.Options{})
	require.NoError(t, err)
	assert.Zero(t, r.Done)
	assert.Equal(t, 1, r.Refused)
}
