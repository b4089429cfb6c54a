package rabbit

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

func (q *BroadcastQueue) current() string {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.queue
}

// fanout declares a fanout exchange and returns a publisher for it, on a new Broker.
func fanout(t *testing.T, url string) *Publisher {
	b, _ := testBroker(t, url, nil)
	exchange := unique(t, url, "x")
	require.NoError(t, b.Declare(within(t), Topology{Exchanges: []Exchange{{Name: exchange, Kind: Fanout}}}))
	return &Publisher{Broker: b, Exchange: exchange}
}

func TestBroadcast_ReachesEveryInstanceAndEndsWithIt(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, url string) {
		p := fanout(t, url)
		server := dialServer(t, url)
		var sources [2]*BroadcastQueue
		var instances [2]*service
		for i := range sources {
			b, _ := testBroker(t, url, nil)
			sources[i] = &BroadcastQueue{Broker: b, Bindings: []Binding{{Exchange: p.Exchange}}}
			instances[i] = serve(t, sources[i], settle.Options{}, acks)
			instances[i].opened(1)
		}
		assert.Equal(t, sources[0].Name(), sources[1].Name(), "metrics of all instances have the same labels")
		require.NoError(t, p.Publish(within(t), make([]settle.Message, 3)...))
		for _, s := range instances {
			s.awaitSettled(3)
		}
		gone := func(queue string) func() bool {
			return func() bool { return isCode(queueError(server, queue), amqp.NotFound) }
		}

		queue := sources[0].current()
		require.True(t, isCode(queueError(server, queue), amqp.ResourceLocked), "the queue is exclusive")
		instances[0].stop()
		eventually(t, gone(queue), "the queue ends with its subscription while the broker stays open")

		queue = sources[1].current()
		c, _ := sources[1].Broker.consuming.conns.current()
		c.discard()
		eventually(t, gone(queue), "the queue ends with its connection, as in a crash")
	})
}

// halfOpen is a connection whose Close the server does not see.
type halfOpen struct {
	net.Conn
	closed atomic.Bool
}

func (c *halfOpen) Close() error {
	c.closed.Store(true)
	return c.SetDeadline(time.Now())
}

func (c *halfOpen) SetReadDeadline(at time.Time) error {
	if c.closed.Load() {
		return net.ErrClosed
	}
	return c.Conn.SetReadDeadline(at)
}

func TestBroadcast_IsReboundWhileTheOldQueueIsLocked(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	p := fanout(t, url)
	var first atomic.Bool
	b, _ := testBroker(t, url, func(c *Config) {
		c.Heartbeat = time.Minute
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			socket, err := new(net.Dialer).DialContext(ctx, network, address)
			if err != nil || first.Swap(true) {
				return socket, err
			}
			t.Cleanup(func() { socket.Close() })
			return &halfOpen{Conn: socket}, nil
		}
	})
	source := &BroadcastQueue{Broker: b, Bindings: []Binding{{Exchange: p.Exchange}}}
	s := serve(t, source, settle.Options{}, acks)
	s.opened(1)
	old := source.current()
	c, _ := b.consuming.conns.current()
	eventually(t, func() bool {
		c.discard()
		return c.unusable()
	}, "the client has given up the connection")
	s.opened(2)
	require.True(t, isCode(queueError(dialServer(t, url), old), amqp.ResourceLocked))
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	s.awaitSettled(1)
	assert.Contains(t, s.log.String(), "broadcast queue replaced after reconnect")
}

func TestBroadcast_KeepsMessagesWhilePausedAndRetries(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	p := fanout(t, url)
	dead := unique(t, url, "dead")
	var seen callLog
	source := &BroadcastQueue{Broker: p.Broker, Bindings: []Binding{{Exchange: p.Exchange}}}
	s := serve(t, source, settle.Options{MaxAttempts: 2, DeadLetter: dead}, alwaysRetry(&seen))
	s.opened(1)
	sub := s.runtime.Subscriptions()[0]
	require.NoError(t, sub.Pause(within(t)))
	require.NoError(t, p.Publish(within(t), settle.Message{ID: "1"}))
	depth, err := sub.Depth(within(t))
	require.NoError(t, err)
	assert.Equal(t, 1, *depth.Ready)

	sub.Resume()
	s.awaitSettled(2)
	assert.Equal(t, []int{1, 2}, seen.attempts())
	letters, _, err := deadletter.List(within(t), source.DeadLetters(dead), deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, letters, 1)
	assert.Equal(t, source.current(), letters[0].To)
}

func TestBroadcast_Settings(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	assert.Equal(t, "Bindings", startError(t, &BroadcastQueue{Broker: b}, settle.Options{}).Setting)
	assert.Equal(t, "Broker", startError(t, &BroadcastQueue{Bindings: []Binding{{Exchange: "x"}}}, settle.Options{}).Setting)
	assert.Contains(t, startError(t, &BroadcastQueue{Broker: b, Bindings: []Binding{{Exchange: "settle-test-absent"}}}, settle.Options{}).Reason, "no exchange")
	serve(t, &BroadcastQueue{Broker: b, Bindings: []Binding{{Exchange: "amq.topic", Key: newName()}}}, settle.Options{}, acks).opened(1)
}
