package rabbit

import (
	"bytes"
	"errors"
	"net"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// socket records what is written to it.
type socket struct {
	net.Conn
	got    bytes.Buffer
	writes int
	err    error
	closed bool
}

func (s *socket) Write(p []byte) (int, error) {
	if s.err != nil {
		return 0, s.err
	}
	s.writes++
	return s.got.Write(p)
}

func (s *socket) Close() error {
	s.closed = true
	return nil
}

// For any sequence of writes and batches, the bytes arrive once and in order, and nothing stays
// buffered after endBatch.
func TestBufferedConn_KeepsOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := new(socket)
		c := &bufferedConn{Conn: s}
		var want bytes.Buffer
		next := byte(0)
		held := false
		for range rapid.IntRange(1, 30).Draw(t, "steps") {
			switch rapid.IntRange(0, 3).Draw(t, "step") {
			case 0:
				c.beginBatch()
				held = true
			case 1:
				c.endBatch()
				held = false
			default:
				p := make([]byte, rapid.SampledFrom([]int{1, 100, 5000, bufferSize - 1, bufferSize, 3 * bufferSize}).Draw(t, "size"))
				for i := range p {
					p[i] = next
					next++
				}
				n, err := c.Write(p)
				if n != len(p) || err != nil {
					t.Fatalf("wrote %d of %d: %v", n, len(p), err)
				}
				want.Write(p)
			}
			if !bytes.HasPrefix(want.Bytes(), s.got.Bytes()) {
				t.Fatal("out of order")
			}
			if kept := want.Len() - s.got.Len(); kept > bufferSize || !held && kept > 0 {
				t.Fatalf("%d bytes are still buffered", kept)
			}
		}
		c.endBatch()
		if !bytes.Equal(want.Bytes(), s.got.Bytes()) {
			t.Fatal("bytes are missing")
		}
	})
}

func TestBufferedConn_CombinesWrites(t *testing.T) {
	s := new(socket)
	c := &bufferedConn{Conn: s}
	c.beginBatch()
	for range 100 {
		_, err := c.Write(make([]byte, 100))
		require.NoError(t, err)
	}
	c.endBatch()
	assert.Equal(t, 1, s.writes)
	_, _ = c.Write([]byte("x"))
	assert.Equal(t, 2, s.writes, "a write outside a batch is not buffered")
}

// A failed flush closes the connection, so that callers who wait for a reply get an error.
func TestBufferedConn_FlushFailure(t *testing.T) {
	s := new(socket)
	c := &bufferedConn{Conn: s}
	c.beginBatch()
	_, err := c.Write([]byte("x"))
	require.NoError(t, err)
	s.err = errors.New("broken")
	c.endBatch()
	assert.True(t, s.closed)

	c = &bufferedConn{Conn: s}
	c.beginBatch()
	_, err = c.Write(make([]byte, bufferSize-1))
	require.NoError(t, err)
	_, err = c.Write(make([]byte, 2))
	require.ErrorIs(t, err, s.err)
}

// The server closes a channel while its writer is in a batch. The batch must end, so that later
// requests on the connection are still sent.
func TestBufferedConn_BatchEndsWithChannel(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, server, nil)
	p := &Publisher{Broker: b, Exchange: "settle-test-no-exchange", Window: 100_000}
	for range 5 {
		require.Error(t, p.Publish(within(t), make([]settle.Message, 3000)...))
		require.NoError(t, b.Declare(within(t), Topology{Queues: []Queue{{Name: unique(t, server, "q"), Kind: Classic}}}))
	}
}
