package kafka

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle/deadletter"
)

// rewriting returns a wrapper for through that edits the responses to one kind of request.
func rewriting(key kmsg.Key, edit func(kmsg.Response)) func(net.Conn) net.Conn {
	return func(conn net.Conn) net.Conn { return &rewritingConn{Conn: conn, key: key, edit: edit} }
}

type rewritingConn struct {
	net.Conn
	key      kmsg.Key
	edit     func(kmsg.Response)
	versions sync.Map // of the requests with that key, by correlation ID
	unread   bytes.Buffer
}

func (c *rewritingConn) Write(b []byte) (int, error) {
	if binary.BigEndian.Uint16(b[4:]) == uint16(c.key) {
		c.versions.Store(binary.BigEndian.Uint32(b[8:]), int16(binary.BigEndian.Uint16(b[6:])))
	}
	return c.Conn.Write(b)
}

func (c *rewritingConn) Read(b []byte) (int, error) {
	if c.unread.Len() == 0 {
		frame, err := c.readFrame()
		if err != nil {
			return 0, err
		}
		c.unread.Write(binary.BigEndian.AppendUint32(nil, uint32(len(frame))))
		c.unread.Write(frame)
	}
	return c.unread.Read(b)
}

func (c *rewritingConn) readFrame() ([]byte, error) {
	var size uint32
	if err := binary.Read(c.Conn, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	frame := make([]byte, size)
	if _, err := io.ReadFull(c.Conn, frame); err != nil {
		return nil, err
	}
	version, ok := c.versions.Load(binary.BigEndian.Uint32(frame))
	if !ok {
		return frame, nil
	}
	const header = 5 // the correlation ID, and no tags
	response := c.key.Response()
	response.SetVersion(version.(int16))
	if err := response.ReadFrom(frame[header:]); err != nil {
		return nil, err
	}
	c.edit(response)
	return response.AppendTo(bytes.Clone(frame[:header])), nil
}

func TestDeadLetters_EmptyFetchIsRetriedAndThenFails(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	origin := c.topic(1)
	dead := c.topic(1)
	want := c.bury(dead, origin, 1, 20)
	var empty atomic.Int32
	emptying := through(c.seeds[0], rewriting(kmsg.Fetch, func(response kmsg.Response) {
		if empty.Add(-1) >= 0 {
			response.(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches = []byte{}
		}
	}))

	empty.Store(1 << 20)
	c.onFakeClock(t, func(t *testing.T, c *cluster) {
		impatient := c.broker(emptying, func(config *Config) { config.OperationTimeout = time.Second }).DeadLetters(dead)
		_, _, err := deadletter.List(c.ctx(), impatient, deadletter.Query{})
		assert.ErrorContains(t, err, "returned no records from offset 0, although it ends at 20")
		_, err = deadletter.Redrive(c.ctx(), impatient, deadletter.Filter{}, deadletter.Options{})
		assert.ErrorContains(t, err, "returned no records")
	})

	q := c.broker(emptying).DeadLetters(dead)
	for _, newest := range []bool{false, true} {
		empty.Store(2)
		got, _ := c.listAll(q, deadletter.Query{Newest: newest})
		assert.ElementsMatch(t, want, got)
	}
	empty.Store(2)
	require.Equal(t, 20, c.sendBack(q, deadletter.Filter{}, deadletter.Options{}))
	empty.Store(1) // the markers are fetched first
	left, _ := c.listAll(q, deadletter.Query{})
	assert.Empty(t, left)
}

// Compaction erases the last records of the log, so their offsets have no record to return.
func TestDeadLetters_ReadPastCompactedEnd(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	topic := c.topic(1, "cleanup.policy=compact", "delete.retention.ms=0", "max.compaction.lag.ms=100", "min.cleanable.dirty.ratio=0")
	c.produce(&kgo.Record{Topic: topic, Key: []byte("ann"), Value: []byte("kept")})
	c.produce(&kgo.Record{Topic: topic, Key: []byte("bob"), Value: []byte("erased")})
	c.produce(&kgo.Record{Topic: topic, Key: []byte("bob")})
	log, err := c.broker().openReader(c.ctx(), "test", topic)
	require.NoError(t, err)
	c.eventually("only one record is left", func() bool {
		c.produce(&kgo.Record{Topic: topic, Key: []byte("later"), Value: []byte("rolls the segment")})
		var values []string
		for reader := log.clone(); ; {
			r, err := reader.next(c.ctx(), false)
			require.NoError(t, err)
			if r == nil {
				return assert.ObjectsAreEqual([]string{"kept"}, values)
			}
			values = append(values, string(r.Value))
		}
	})
}
