package rabbit

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// This file tests set-ups that allow a Broker only the connections for consuming and publishing.

// classicWithSides returns a source that declares its queues, all of which the test deletes.
func classicWithSides(t *testing.T, url string, b *Broker) *ClassicQueue {
	queue := newName()
	for _, suffix := range []string{"", ".dead", crashSuffix} {
		removeByName(t, url, queue+suffix)
	}
	return &ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true}
}

func TestSideConnection_FallsBackWithoutALogin(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	uri, err := amqp.ParseURI(url)
	require.NoError(t, err)
	var unavailable atomic.Bool
	b, _ := testBroker(t, url, func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) {
			if unavailable.Load() {
				return Credentials{}, errFault
			}
			return Credentials{Password: uri.Password}, nil
		}
	})
	q := classicWithSides(t, url, b)
	s := serve(t, q, crashOptions(q.Queue), acks)
	s.opened(1)
	_, err = b.publishing.get(within(t))
	require.NoError(t, err)

	unavailable.Store(true)
	publishTo(t, rawChannel(t, url), q.Queue, interrupted(q.Queue, "suspect"))
	eventually(t, func() bool { return s.byID(settle.ActionAck)["suspect"] == 1 }, "the suspect is acked")
}

func TestSideConnection_DoesNotDisplacePublishing(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.userLimits(`{"max-connections":2}`)
	b := newBroker(t, a.url)
	s := serve(t, &ClassicQueue{Broker: b, Queue: "q", DeclareTopology: true}, crashOptions("q"), acks)
	s.opened(1)
	publishing, err := b.publishing.get(within(t))
	require.NoError(t, err)
	require.NoError(t, publishing.Close())

	publishTo(t, rawChannel(t, a.guest()), "q"+crashSuffix, interrupted("q", "suspect"))
	eventually(t, func() bool { return s.byID(settle.ActionAck)["suspect"] == 1 }, "the suspect is acked")
}

func TestKeepalive_LeavesConnectionsToOtherProcesses(t *testing.T) {
	t.Parallel()
	a := newAccount(t, services.Rabbit)
	a.userLimits(`{"max-connections":4}`)
	start := func() *ClassicQueue {
		q := &ClassicQueue{Broker: newBroker(t, a.url), Queue: "q", DeclareTopology: true, Delay: WaitQueue{}}
		c, err := q.Open(within(t), registration(0, ""))
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close(within(t)) })
		return q
	}
	first := start()
	opened := first.state.waiting()["q"+waitSuffix]
	publishTo(t, rawChannel(t, a.guest()), "q"+waitSuffix, amqp.Publishing{Expiration: "600000"})
	eventually(t, func() bool { return first.state.waiting()["q"+waitSuffix].After(opened) }, "a keepalive finds the message")
	start()
}

func TestKeepalive_LeavesTheConsumingConnectionAfterAFailure(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	var tap wiretap
	b, _ := testBroker(t, url, tap.install)
	q := classicWithSides(t, url, b)
	q.Delay = WaitQueue{}
	removeByName(t, url, q.Queue+waitSuffix)
	c, err := q.Open(within(t), registration(0, ""))
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(within(t)) })

	broken := &declarer{broker: b, open: func(context.Context) (*channel, error) { return nil, errFault }}
	c.(*consumer).touch(within(t), broken, q.Queue+waitSuffix, time.Now())
	eventually(t, func() bool {
		dialled, _ := tap.connections()
		return dialled > 2
	}, "the side connection is dialled")
}

// A policy with expires would delete the queue.
func TestSweep_ReadsAnOperatorsIdleQueue(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue, ch := rawQueue(t, url, nil)
	for _, name := range []string{queue + ".dead", queue + crashSuffix} {
		removeByName(t, url, name)
		_, err := ch.QueueDeclare(name, true, false, false, false, nil)
		require.NoError(t, err)
	}
	var tap wiretap
	b, _ := testBroker(t, url, tap.install)
	r := registration(3, queue+".dead")
	r.MaxCrashes = 2
	c, err := (&ClassicQueue{Broker: b, Queue: queue}).Open(within(t), r)
	require.NoError(t, err)
	t.Cleanup(func() { _ = c.Close(within(t)) })
	assert.Zero(t, tap.count(basicGetEmpty))

	m := c.(*consumer).marker
	require.NoError(t, m.exclusively(within(t), func(context.Context) error {
		m.lastUsed = m.lastUsed.Add(-maxUnused)
		return nil
	}))
	eventually(t, func() bool { return tap.count(basicGetEmpty) > 0 }, "the queue is read")
}

// Otherwise a message that always breaks the connection would never reach a limit.
func TestMaxCrashes_LostConnectionKeepsTheCount(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	q := classicWithSides(t, url, newBroker(t, url))
	var seen callLog
	s := serve(t, q, crashOptions(q.Queue), func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if seen.next(d) > 1 {
			return settle.Ack()
		}
		d.Native.(*delivery).owner.ch.conn.discard()
		<-ctx.Done()
		return settle.Retry(ctx.Err())
	})
	s.opened(1)
	publishTo(t, rawChannel(t, url), q.Queue, interrupted(q.Queue, "suspect"))
	eventually(t, func() bool { return len(seen.deliveries()) > 1 }, "the suspect runs again")
	assert.Equal(t, 3, seen.deliveries()[1].Crashes)
}
