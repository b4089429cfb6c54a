package settlemem_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
)

func rejectMalformed(_ context.Context, d *settle.Delivery) settle.Outcome {
	if d.ID == "malformed" {
		return settle.DeadLetter(errors.New("invalid JSON"))
	}
	return settle.Ack()
}

func TestDeadLetter_GetsAQueueAtFirstUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broker := new(settlemem.Broker)
		orders := broker.Queue("orders")
		rt := new(settle.Runtime)
		sub := rt.Handle(orders, rejectMalformed, settle.Options{})
		runUntilIdle(t, rt)
		assert.Empty(t, sub.DeadLetter())

		require.NoError(t, orders.Publish(t.Context(), slices.Repeat([]settle.Message{{ID: "malformed"}}, 2000)...))
		idle()
		assert.Zero(t, orders.Len())
		assert.Equal(t, 2000, broker.Queue("orders.dead").Len())
		assert.Equal(t, "orders.dead", sub.DeadLetter())

		next := new(settle.Runtime)
		sub = next.Handle(orders, rejectMalformed, settle.Options{})
		runUntilIdle(t, next)
		assert.Equal(t, "orders.dead", sub.DeadLetter())
	})
}

func TestDeadLetter_WithoutADestinationIsAProblemImmediately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broker := new(settlemem.Broker)
		declaresNothing := struct{ settle.Source }{broker.Queue("production")}
		orders := broker.Queue("orders").Imitate(declaresNothing)
		require.NoError(t, orders.Publish(t.Context(), settle.Message{ID: "malformed"}))
		require.NoError(t, orders.Publish(t.Context(), slices.Repeat([]settle.Message{{ID: "valid"}}, 500)...))
		rt := new(settle.Runtime)
		rt.Handle(orders, rejectMalformed, settle.Options{})
		runUntilIdle(t, rt)
		for range 100 { // it lasts as long as the message stays
			found := rt.Symptoms()
			require.Len(t, found, 1)
			assert.Equal(t, settle.SeverityUrgent, found[0].Severity)
			assert.Equal(t, "malformed", found[0].MessageID)
			assert.Contains(t, found[0].Text, "no dead-letter queue")
			assert.Contains(t, found[0].Text, "Options.DeadLetter")
			assert.NotContains(t, found[0].Text, "server")
			idle()
		}
		assert.Equal(t, 1, orders.Len())
	})
}

func TestNoDeadLetter_CountsAsDrops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broker := new(settlemem.Broker)
		orders := broker.Queue("orders")
		require.NoError(t, orders.Publish(t.Context(), slices.Repeat([]settle.Message{{ID: "malformed"}}, 20)...))
		rt := new(settle.Runtime)
		sub := rt.Handle(orders, rejectMalformed, settle.Options{DeadLetter: settle.NoDeadLetter})
		runUntilIdle(t, rt)
		assert.Equal(t, settle.Counts{Drop: 20}, sub.Status().Counts)
		assert.Zero(t, broker.Queue("orders.dead").Len())
	})
}
