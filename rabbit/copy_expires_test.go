package rabbit

import (
	"context"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
)

// A message's expiry applies in its own queue and to its retry copies. It is dropped once the
// message is dead-lettered.
func TestExpires_AppliesUntilDeadLettered(t *testing.T) {
	at := time.UnixMilli(time.Now().Add(time.Hour).UnixMilli())
	from := func(queue, reason string) []any { return []any{amqp.Table{"queue": queue, "reason": reason}} }
	for name, c := range map[string]struct {
		headers amqp.Table
		expires bool
	}{
		"published here":                    {amqp.Table{settle.HeaderExpires: at.UnixMilli()}, true},
		"published without":                 {nil, false},
		"out of its wait queue":             {amqp.Table{settle.HeaderExpires: at.UnixMilli(), deathHeader: from("orders.retry.500", "expired")}, true},
		"expired in another queue":          {amqp.Table{settle.HeaderExpires: at.UnixMilli(), deathHeader: from("invoices", "expired")}, false},
		"given up by another queue":         {amqp.Table{settle.HeaderExpires: at.UnixMilli(), deathHeader: from("invoices", "delivery_limit")}, false},
		"dead-lettered by an older release": {amqp.Table{settle.HeaderExpires: at.UnixMilli(), settle.HeaderDeadSource: `rabbit: queue "invoices"`}, false},
		"a header of somebody else's":       {amqp.Table{settle.HeaderExpires: "soon"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			m := copyMaker{queue: "orders", countHeader: CountHeader}
			d := &amqp.Delivery{Headers: c.headers, RoutingKey: "orders", Expiration: "3600000"}
			want := time.Time{}
			if c.expires {
				want = at
			}
			assert.Equal(t, want, m.expires(d.Headers))
			again := m.retry(d, 1)
			assert.Equal(t, want, m.expires(again.Headers), "a retry keeps the expiry")
			assert.Empty(t, again.Expiration, "the server would treat an expiration as the end of a delay")
			assert.NotContains(t, m.dead(d, 1, nil).Headers, settle.HeaderExpires)
		})
	}
}

// A message that expires in a quorum queue with MaxAttempts goes to the dead-letter queue. It does
// not expire there, or after a redrive.
func TestExpires_DeadLettersOnServer(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, server string) {
		b, _ := testBroker(t, server, nil)
		queue := unique(t, server, "q")
		source := &QuorumQueue{Broker: b, Queue: queue, DeclareTopology: true}
		options := settle.Options{MaxAttempts: 3, DeadLetter: queue + ".dead"}
		topology, err := source.Topology(options)
		require.NoError(t, err)
		require.NoError(t, b.Declare(within(t), topology))
		p := &Publisher{Broker: b, RoutingKey: queue}
		require.NoError(t, p.Publish(within(t), settle.Message{Body: []byte("late"), Expires: time.Millisecond}))
		raw := rawChannel(t, server)
		eventually(t, func() bool { return ready(t, raw, options.DeadLetter) == 1 }, "the message is a dead letter")

		handled := make(chan *settle.Delivery, 1)
		serve(t, source, options, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			handled <- d
			return settle.Ack()
		})
		dead := b.DeadLetters(options.DeadLetter)
		letters, _, err := deadletter.List(within(t), dead, deadletter.Query{})
		require.NoError(t, err)
		require.Len(t, letters, 1)
		assert.Equal(t, "expired", letters[0].Cause)
		_, err = deadletter.Redrive(within(t), dead, deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		select {
		case d := <-handled:
			assert.Equal(t, "late", string(d.Body))
			assert.True(t, d.Expires.IsZero())
		case <-time.After(patience):
			require.Fail(t, "the redriven message did not reach the handler")
		}
	})
}
