package rabbit

import (
	"bytes"
	"context"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// limitedDeadQueue returns a dead-letter queue whose delivery limit makes listings move its
// messages, and their message IDs.
func limitedDeadQueue(t *testing.T, limit, n int) (deadletter.Queue, []string) {
	url := services.URL(t, services.Rabbit40)
	b, _ := testBroker(t, url, nil)
	dead, ch := rawDeadQueue(t, url, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": int64(limit)})
	var ids []string
	var msgs []amqp.Publishing
	for i := range n {
		ids = append(ids, strconv.Itoa(i))
		msgs = append(msgs, amqp.Publishing{MessageId: ids[i], DeliveryMode: amqp.Persistent})
	}
	publishTo(t, ch, dead, msgs...)
	eventually(t, func() bool { return ready(t, ch, dead) == n }, "the dead letters have arrived")
	return b.DeadLetters(dead), ids
}

func TestDeadLetters_PagingIsCompleteWhileMessagesMove(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, newest := range map[string]bool{"oldest first": false, "newest first": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q, want := limitedDeadQueue(t, 8, 7)
			if newest {
				slices.Reverse(want)
			}
			for range 4 {
				require.Equal(t, want, pagedIDs(t, q, deadletter.Query{Limit: 3, Newest: newest}))
			}
		})
	}
}

func TestDeadLetters_IDSelectsMovedLetter(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	q, _ := limitedDeadQueue(t, 2, 2)
	listed, _, err := deadletter.List(within(t), q, deadletter.Query{})
	require.NoError(t, err)
	require.Len(t, listed, 2)
	for range 5 {
		l, err := deadletter.Get(within(t), q, listed[1].ID)
		require.NoError(t, err)
		assert.Equal(t, listed[1].Message, l.Message)
	}
	result, err := deadletter.Delete(within(t), q, deadletter.Filter{IDs: []string{listed[1].ID}}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 1, result.Done)
}

// busyQueue is a connection to a quorum queue that is busy. Once armed, the next count is late and
// 0, and a nack takes effect a second after it was sent.
type busyQueue struct {
	net.Conn
	queue           string
	armed, requeued *atomic.Bool
	commits         *atomic.Int32
}

func (c busyQueue) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	declareOK := append([]byte{0, 50, 0, 11, byte(len(c.queue))}, c.queue...)
	if _, count, found := bytes.Cut(p[:n], declareOK); found && len(count) >= 4 && c.armed.Swap(false) {
		clear(count[:4])
		ctxtime.Sleep(context.Background(), countTime)
	}
	// The client does not expect the reply to the commit that Write adds.
	commitOK := []byte{1, 0, 1, 0, 0, 0, 4, 0, 90, 0, 21, 0xce}
	if at := bytes.Index(p[:n], commitOK); at >= 0 && c.commits.Add(1) == 2 {
		n = at + copy(p[at:], p[at+len(commitOK):n])
	}
	return n, err
}

func (c busyQueue) Write(p []byte) (int, error) {
	const beforeSize, frameLength = 3, 21
	at := bytes.Index(p, []byte{0, 0, 0, 13, 0, 60, 0, 120}) - beforeSize // basic.nack
	if at < 0 {
		return c.Conn.Write(p)
	}
	commit := []byte{1, 0, 1, 0, 0, 0, 4, 0, 90, 0, 20, 0xce}
	nack := slices.Concat(p[at:at+frameLength], commit)
	time.AfterFunc(time.Second, func() {
		c.requeued.Store(true)
		_, _ = c.Conn.Write(nack)
	})
	_, err := c.Conn.Write(slices.Concat(p[:at], p[at+frameLength:]))
	return len(p), err
}

func TestDeadLetters_ListWaitsForRequeueAfterFalseCount(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	_, _, dead := deadQueue(t, url, Quorum, 6)
	var armed, requeued atomic.Bool
	b, _ := testBroker(t, url, func(c *Config) {
		c.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, address)
			return busyQueue{conn, dead, &armed, &requeued, new(atomic.Int32)}, err
		}
	})
	err := b.DeadLetters(dead).Walk(within(t), deadletter.Query{Limit: 1}, func(*deadletter.Letter) deadletter.Action {
		armed.Store(true)
		return deadletter.ActionKeep
	})
	require.NoError(t, err)
	assert.False(t, armed.Load(), "no count was falsified")
	assert.True(t, requeued.Load(), "Walk returned before its dead letters were requeued")
}
