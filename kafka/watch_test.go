package kafka

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestRetention_ReportsUnreadRecordsOfAnEmptiedPartition(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 1000)
	c.commitAs(s, 0, 100, "")
	c.deleteBefore(s.Topic, 1000)
	v := c.serve(s, settle.Options{}, acknowledge)
	assert.Equal(t, 900, v.awaitNotice(settle.NoticeWeakened, "so they are lost;").Count)
	c.awaitCommitted(s, 0, 1000)

	later := c.fill(s.Topic, 0, 1000, 1002)
	c.awaitCommitted(s, 0, 1002)
	assert.Equal(t, later, v.handled())
	assert.Equal(t, 1, strings.Count(v.logged(), "unfinished records lost"))
	assert.NotContains(t, v.logged(), "truncated")
}

func TestRetention_DeliversRecordsFetchedBeforeTheirDeletion(t *testing.T) {
	p := testPartition(ledger{mark: 2, epoch: -1}, false)
	p.skipDeleted(5)
	p.skipDeleted(10)
	p.resumeAt(2)
	p.add(recordsAt(0, 2, 3))
	_, count := p.skipDeleted(10)
	assert.Zero(t, count, "records are buffered")
	_, offsets := takeAll(p)
	assert.Equal(t, []int64{2, 3}, offsets)
	_, count = p.skipDeleted(10)
	assert.Equal(t, 6, count)
}
