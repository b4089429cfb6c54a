package rabbit

import (
	"context"
	"net"
	"strconv"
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

// meteredConn counts the bytes that are read from it.
type meteredConn struct {
	net.Conn
	total *atomic.Int64
}

func (c meteredConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.total.Add(int64(n))
	return n, err
}

// Small dead letters widen the prefetch first. The large ones behind them are still read singly.
func TestDeadLetters_LargeBodiesAreReadOneAtATime(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const small, large, size = 20, 4, 4 << 20
	url := services.URL(t, services.Rabbit)
	for _, kind := range []QueueKind{Classic, Quorum} {
		t.Run(kind.String(), func(t *testing.T) {
			publishing, _, dead := deadQueue(t, url, kind, small)
			body := make([]byte, size)
			for i := range large {
				require.NoError(t, (&Publisher{Broker: publishing, RoutingKey: dead}).Publish(within(t),
					settle.Message{ID: strconv.Itoa(small + i), Body: body, Headers: settle.Headers{settle.HeaderDeadCause: "large"}}))
			}
			var read atomic.Int64
			b, _ := testBroker(t, url, func(c *Config) {
				c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
					socket, err := new(net.Dialer).DialContext(ctx, network, address)
					return meteredConn{socket, &read}, err
				}
			})
			visited := 0
			bytes := 0
			require.NoError(t, b.DeadLetters(dead).Walk(within(t), deadletter.Query{Preview: 10}, func(l *deadletter.Letter) deadletter.Action {
				assert.Equal(t, strconv.Itoa(visited), l.Message.ID)
				visited++
				bytes += l.Size
				if l.Size == size {
					limit := int64(bytes + size) // the condition can still run after Never returns
					assert.Never(t, func() bool { return read.Load() >= limit }, 100*time.Millisecond, 10*time.Millisecond, "the next body is read ahead")
				}
				return deadletter.ActionKeep
			}))
			assert.Equal(t, small+large, visited)

			// A redrive sends whole bodies.
			target, ch := rawQueue(t, url, amqp.Table{})
			r, err := deadletter.Redrive(within(t), b.DeadLetters(dead), deadletter.Filter{Cause: "large"}, deadletter.Options{To: target})
			require.NoError(t, err)
			assert.Equal(t, large, r.Done)
			assert.Equal(t, size, len(drain(t, ch, target, 1)[0].Body))
		})
	}
}
