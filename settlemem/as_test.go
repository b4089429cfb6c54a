package settlemem_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func TestDelivery_AsFindsNoTypeOfAnotherBackend(t *testing.T) {
	queue := new(settlemem.Broker).Queue("orders")
	require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var rt settle.Runtime
	rt.Handle(queue, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		defer stop()
		assert.False(t, d.As(new(string)))
		return settle.Ack()
	}, settle.Options{})
	assert.NoError(t, rt.Run(ctx))
}
