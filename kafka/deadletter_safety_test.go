package kafka

import (
	"bytes"
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/faults"
)

// Each step grants only what the manual's table lists for the next operation.
func TestDeadLetters_WorkWithDocumentedPermissions(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	user, login := c.user()
	b := c.broker(login, func(config *Config) { config.ClientOptions = []kgo.Opt{kgo.AllowAutoTopicCreation()} })
	s := Subscription{Broker: b, Topic: c.topic(1), Group: c.group()}
	dead := c.topic(1)
	want := c.bury(dead, s.Topic, 1, 4)
	c.fill(s.Topic, 0, 0, 2)
	q := b.DeadLetters(dead)
	allow := func(topic string, operations ...kmsg.ACLOperation) {
		c.allow(user, kmsg.ACLResourceTypeTopic, topic, operations...)
	}

	c.allow(user, kmsg.ACLResourceTypeGroup, s.Group, kmsg.ACLOperationDescribe)
	allow(s.Topic, kmsg.ACLOperationDescribe)
	allow(dead, kmsg.ACLOperationDescribe)
	allow(dead+removedSuffix, kmsg.ACLOperationRead)
	depth, err := s.Depth(c.ctx(), dead)
	require.NoError(t, err)
	assert.Equal(t, new(2), depth.Unsettled)
	assert.Equal(t, new(4), depth.Dead)

	allow(dead, kmsg.ACLOperationRead)
	got, ids := c.listAll(q, deadletter.Query{Limit: 3})
	assert.Equal(t, want, got)
	page, err := deadletter.Search(c.ctx(), q, deadletter.Query{Filter: deadletter.Filter{Text: want[2]}}, patience)
	require.NoError(t, err)
	assert.Len(t, page.Letters, 1)
	_, err = deadletter.Get(c.ctx(), q, ids[1])
	require.NoError(t, err)
	assert.Equal(t, 4, c.sendBack(q, deadletter.Filter{}, deadletter.Options{DryRun: true}))

	allow(s.Topic, kmsg.ACLOperationRead)
	newest, _ := c.listAll(b.DeadLetters(s.Topic), deadletter.Query{Newest: true, Filter: deadletter.Filter{AllowLive: true}})
	assert.Equal(t, []string{"0/1", "0/0"}, newest)
	assert.False(t, c.hasTopic(dead+removedSuffix), "reading created a topic")
	groups, err := c.admin.ListGroups(c.ctx())
	require.NoError(t, err)
	assert.NotContains(t, groups.Groups(), s.Group)

	allow(dead+removedSuffix, kmsg.ACLOperationWrite, kmsg.ACLOperationCreate)
	r, err := deadletter.Delete(c.ctx(), q, deadletter.Filter{IDs: ids[:1]}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 1, r.Done)
	r, err = deadletter.Redrive(c.ctx(), q, deadletter.Filter{IDs: ids[1:2]}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 1, r.Refused, "the destination is not writable yet")

	allow(s.Topic, kmsg.ACLOperationWrite)
	require.NoError(t, deadletter.RedriveEdited(c.ctx(), q, ids[2], deadletter.Edit{Body: []byte("fixed")}))
	got, _ = c.listAll(q, deadletter.Query{})
	assert.Equal(t, []string{want[1], want[3]}, got)
}

func TestDeadLetters_CutConnectionEndsChangeWithError(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"redrive", "delete"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			origin := c.topic(1, "retention.ms=-1") // the fake clock gives the copies old timestamps
			dead := c.topic(1)
			c.createTopic(dead+removedSuffix, 1, "cleanup.policy=compact") // the fake clock would not wait for it
			all := c.bury(dead, origin, 1, walkBatch+50)
			line := faults.Proxy(t, c.seeds[0])
			c.onFakeClock(t, func(t *testing.T, c *cluster) {
				b := c.broker(through(line.Addr(), nil), func(config *Config) { config.OperationTimeout = 3 * time.Second })
				change := deadletter.Redrive
				if name == "delete" {
					change = deadletter.Delete
				}
				r, err := change(c.ctx(), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{Progress: func(deadletter.Result) {
					line.Refuse()
					line.Sever()
				}})
				require.Error(t, err)
				require.Equal(t, walkBatch, r.Done, "%v", err)
			})

			q := c.broker().DeadLetters(dead)
			left, _ := c.listAll(q, deadletter.Query{})
			assert.Equal(t, all[walkBatch:], left)
			c.sendBack(q, deadletter.Filter{}, deadletter.Options{})
			if name == "delete" {
				all = all[walkBatch:]
			}
			assert.Equal(t, all, valuesOf(c.records(origin)))
		})
	}
}

// cutConn ends its line permanently when the reply to a request arrives.
type cutConn struct {
	net.Conn
	line    *faults.Line
	request string // a part of it
	written atomic.Bool
}

func (c *cutConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(c.request)) {
		c.written.Store(true)
	}
	return c.Conn.Write(p)
}

func (c *cutConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.written.Load() {
		c.line.Refuse()
		c.line.Sever()
		return 0, net.ErrClosed
	}
	return n, err
}

func TestDeadLetters_LostReplyIsReportedAsUnknown(t *testing.T) {
	t.Parallel()
	const marker = ":0:0\x0eremoved" // the end of its key, and its value with the length
	for name, tc := range map[string]struct {
		change          func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error)
		request, reason string
		copies          int
	}{
		"copy":     {deadletter.Redrive, "m000", "may have been redriven", 3},
		"removal":  {deadletter.Redrive, marker, "was redriven, but", 3},
		"deletion": {deadletter.Delete, marker, "may have been deleted", 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := newCluster(t)
			origin := c.topic(1, "retention.ms=-1") // the fake clock gives the copies old timestamps
			dead := c.topic(1)
			c.createTopic(dead+removedSuffix, 1, "cleanup.policy=compact") // the fake clock would not wait for it
			c.bury(dead, origin, 1, 3)
			line := faults.Proxy(t, c.seeds[0])
			cut := func(conn net.Conn) net.Conn { return &cutConn{Conn: conn, line: line, request: tc.request} }
			c.onFakeClock(t, func(t *testing.T, c *cluster) {
				b := c.broker(through(line.Addr(), cut), func(config *Config) {
					config.OperationTimeout = 3 * time.Second
					config.ClientOptions = append(config.ClientOptions, kgo.ProducerBatchCompression(kgo.NoCompression()))
				})
				r, err := tc.change(c.ctx(), b.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
				assert.ErrorIs(t, err, settle.ErrUnconfirmed)
				require.Equal(t, []int{0, 0, 3}, []int{r.Done, r.Refused, r.Unknown})
				assert.ErrorContains(t, r.Unknowns[0].Err, tc.reason)
			})
			assert.Len(t, c.records(origin), tc.copies)
		})
	}
}
