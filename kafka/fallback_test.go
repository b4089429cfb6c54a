package kafka

import (
	"context"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestFallbackDeadLetter_IsCreatedAtFirstUse(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.CreateTopics = true
	c.fill(s.Topic, 0, 0, 1)
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitSettled(1)
	v.stop()
	assert.False(t, c.hasTopic(s.DeadLetterName()))

	const n = 1500 // more than a ledger holds
	c.fill(s.Topic, 0, 1, n+1)
	c.serve(s, settle.Options{}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errHandler) })
	c.awaitCommitted(s, 0, n+1)
	assert.Len(t, c.records(s.DeadLetterName()), n)
	_, isNew := s.Broker.created.Load(s.DeadLetterName())
	assert.False(t, isNew, "if the topic is missing later, the error must not blame a slow broker")
}
