package rabbit

import (
	"context"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

// twoNodes is a Broker with two addresses of one server. It has published through the line used.
type twoNodes struct {
	tap         wiretap
	broker      *Broker
	log         *logBuffer
	queue       string
	first       *conn
	used, other *faults.Line
}

func newTwoNodes(t *testing.T) (*twoNodes, *Publisher) {
	url := services.URL(t, services.Rabbit)
	n := &twoNodes{used: faults.Proxy(t, url), other: faults.Proxy(t, url)}
	n.broker, n.log = testBroker(t, url, func(c *Config) {
		n.tap.install(c)
		c.URLs = []string{n.used.URL(), n.other.URL()}
	})
	n.broker.stallLimits = stallLimits{confirm: 50 * time.Millisecond, probe: patience}
	n.queue, _ = rawQueue(t, url, nil)
	p := n.publisher()
	require.NoError(t, p.Publish(within(t), settle.Message{}))
	n.first, _ = n.broker.publishing.conns.current()
	if n.first.addr != n.used.Addr() {
		n.used, n.other = n.other, n.used
	}
	return n, p
}

func (n *twoNodes) publisher() *Publisher { return &Publisher{Broker: n.broker, RoutingKey: n.queue} }

// timeOutUntil publishes with a short deadline until done reports true.
func timeOutUntil(t *testing.T, p *Publisher, done func() bool) {
	for deadline := within(t); !done(); {
		require.NoError(t, deadline.Err())
		_ = p.Publish(for100ms(t), settle.Message{})
	}
}

func TestMove_LetsOtherCallsFinishOnTheOldNode(t *testing.T) {
	t.Parallel()
	n, p := newTwoNodes(t)
	patient := n.publisher()
	require.NoError(t, patient.Publish(within(t), settle.Message{}))
	n.tap.withholdConfirms(false)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- patient.Publish(ctx, settle.Message{}) }()
	eventually(t, func() bool { return n.first.callers.Load() == 1 }, "the call has begun")

	timeOutUntil(t, p, n.first.left.Load)
	assert.NoError(t, p.Publish(within(t), settle.Message{}))
	assert.NoError(t, patient.Publish(within(t), settle.Message{}))
	assert.False(t, n.first.unusable())
	cancel()
	assert.ErrorIs(t, <-result, context.Canceled)
	eventually(t, n.first.unusable, "the old connection is closed")
}

func TestMove_LeavesANodeThatOpensNoChannel(t *testing.T) {
	t.Parallel()
	n, _ := newTwoNodes(t)
	n.broker.stallLimits = stallLimits{confirm: time.Hour, probe: 50 * time.Millisecond}
	n.used.Delay(time.Hour)
	p := n.publisher()
	timeOutUntil(t, p, n.first.unusable)
	assert.True(t, n.first.left.Load(), "it did not wait for the heartbeats")
}

func TestMove_StaysIfNoOtherNodeAnswers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	n, p := newTwoNodes(t)
	n.other.Refuse()
	n.tap.withholdConfirms(false)
	timeOutUntil(t, p, func() bool { return strings.Contains(n.log.String(), "replacing=channel") })
	assert.NoError(t, p.Publish(within(t), settle.Message{}))
	assert.False(t, n.first.unusable())
}

func TestMove_StaysOnANodeThatConfirmsForOtherQueues(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	n, p := newTwoNodes(t)
	require.Positive(t, n.first.confirmed.Load())
	n.first.confirmed.Store(time.Now().Add(time.Hour).UnixNano()) // as if confirms kept arriving
	stalling, _ := p.sender.channels.current()
	n.tap.withholdConfirms(false)
	require.ErrorIs(t, p.Publish(n.tap.untilWritten(t, 2), settle.Message{}, settle.Message{}), settle.ErrUnconfirmed)
	eventually(t, stalling.stalled.Load, "the channel is replaced")
	assert.False(t, n.first.left.Load())
}

func TestMove_LeavesANodeThatIsCutOffFromItsCluster(t *testing.T) {
	services.TestAll(t)
	urls := services.URLs(t, services.RabbitCluster)
	faults.Exclusive(t, string(services.RabbitCluster))
	queue, _ := rawQueue(t, urls[0], amqp.Table{amqp.QueueTypeArg: "quorum"})
	b, _ := testBroker(t, urls[0], func(c *Config) { c.URLs = urls })
	jobs := b.Jobs(queue)
	require.NoError(t, jobs.Publish(within(t), settle.Message{}))
	first, _ := b.publishing.conns.current()
	node := []services.Service{services.RabbitA, services.RabbitB, services.RabbitC}[first.nodeIndex()]

	t.Cleanup(func() {
		services.Restart(t, node) // it forgets the cookies
		services.Ctl(t, services.RabbitCluster, "await_online_nodes", "3", "--timeout", "120")
	})
	services.Ctl(t, node, "eval", "[{erlang:set_cookie(N, cut), erlang:disconnect_node(N)} || N <- nodes()].")
	for deadline := time.Now().Add(services.Patience(2 * time.Minute)); ; {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		err := jobs.Publish(ctx, settle.Message{})
		cancel()
		if err == nil {
			break
		}
		require.True(t, time.Now().Before(deadline), err)
	}
	now, _ := b.publishing.conns.current()
	assert.NotEqual(t, first.addr, now.addr)
}
