package kafka

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

func TestOpenTransaction_IsCountedAndLogged(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.SessionTimeout = 9 * time.Second // the warning takes a third of it
	writer := c.client(kgo.TransactionalID(uniqueName()), kgo.TransactionTimeout(10*time.Minute))
	require.NoError(t, writer.BeginTransaction())
	require.NoError(t, writer.ProduceSync(c.ctx(), &kgo.Record{Topic: s.Topic}).FirstErr())
	c.fill(s.Topic, 0, 0, 1000)
	depth, err := s.Depth(c.ctx(), "")
	require.NoError(t, err)
	assert.Equal(t, new(1001), depth.Unsettled)
	assert.EqualValues(t, 1001, c.partitions(s)[0].BehindTransaction)

	v := c.serve(s, settle.Options{}, acknowledge)
	c.eventually("the cause is logged", func() bool { return strings.Contains(v.logged(), "partition blocked by an open transaction") })
	assert.Contains(t, v.logged(), "partition=0 offset=0 records=1001")
	require.NoError(t, writer.EndTransaction(c.ctx(), kgo.TryCommit))
	c.awaitCommitted(s, 0, 1002)
	assert.Zero(t, c.unfinished(s))
	assert.Zero(t, c.partitions(s)[0].BehindTransaction)
}
