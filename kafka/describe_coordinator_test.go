package kafka

import (
	"bytes"
	"encoding/binary"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// noCoordinator answers FindCoordinator requests as a new cluster does while it creates its offsets topic.
type noCoordinator struct {
	net.Conn
	group string
	left  *atomic.Int32 // the requests that remain to be rejected

	mu       sync.Mutex // guards response
	response bytes.Buffer
}

func (c *noCoordinator) Write(request []byte) (int, error) {
	if int16(binary.BigEndian.Uint16(request[4:])) != kmsg.FindCoordinator.Int16() || c.left.Add(-1) < 0 {
		return c.Conn.Write(request)
	}
	response := kmsg.FindCoordinatorResponse{
		Version:      int16(binary.BigEndian.Uint16(request[6:])),
		Coordinators: []kmsg.FindCoordinatorResponseCoordinator{{Key: c.group, ErrorCode: kerr.CoordinatorNotAvailable.Code}},
	}
	header := append(bytes.Clone(request[8:12]), 0) // the correlation id, and no tags
	frame := response.AppendTo(header)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.response.Write(binary.BigEndian.AppendUint32(nil, uint32(len(frame))))
	c.response.Write(frame)
	return len(request), nil
}

func (c *noCoordinator) Read(p []byte) (int, error) {
	c.mu.Lock()
	n, _ := c.response.Read(p)
	c.mu.Unlock()
	if n > 0 {
		return n, nil
	}
	return c.Conn.Read(p)
}

func TestPartitions_WaitForTheCoordinator(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	var left atomic.Int32
	left.Store(3)
	s.Broker = c.broker(through(c.seeds[0], func(conn net.Conn) net.Conn {
		return &noCoordinator{Conn: conn, group: s.Group, left: &left}
	}))
	assert.Equal(t, []settle.Partition{{Topic: s.Topic, Committed: -1}}, c.partitions(s))
	assert.Negative(t, left.Load())
}
