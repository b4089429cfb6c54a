package pulsar

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestGaps_ReportsOnlyEntriesThatNeverArrive(t *testing.T) {
	empty := entryID{-1, -1}
	for name, c := range map[string]struct {
		reported, received []entryID
		missed             bool
	}{
		"rollover":              {[]entryID{{1, 5}, {1, 9}, {2, 0}}, []entryID{{1, 9}, {2, 0}}, false},
		"deleted ledger":        {[]entryID{{1, 9}}, []entryID{{1, 5}, {3, 0}}, true},
		"deleted second ledger": {[]entryID{{1, 9}, {2, 4}}, []entryID{{1, 9}, {3, 0}}, true},
		"marker in a ledger":    {[]entryID{{1, 9}}, []entryID{{1, 10}, {2, 0}}, false},
		"redelivery":            {[]entryID{{1, 9}}, []entryID{{1, 0}, {1, 9}, {2, 0}}, false},
		"already received":      {[]entryID{{1, 1}, empty, empty}, []entryID{{2, 0}}, false},
	} {
		g := &gaps{topics: map[string]*progress{}}
		missed := g.receive("t", entryID{1, 1})
		for _, last := range c.reported {
			missed = g.expect("t", last, true) || missed
		}
		for _, at := range c.received {
			missed = g.receive("t", at) || missed
		}
		assert.Equal(t, c.missed, missed, name)
		assert.Empty(t, g.toPoll(false), name)
	}
}

func TestGaps_ReportsEmptyTopicAfterPrefetchIsDrained(t *testing.T) {
	g := &gaps{topics: map[string]*progress{}}
	empty := entryID{-1, -1}
	g.receive("t", entryID{1, 1})
	assert.False(t, g.expect("t", entryID{1, 9}, false))
	assert.False(t, g.expect("t", empty, false), "the broker may wait for permits")
	g.receive("t", entryID{1, 2})
	assert.False(t, g.expect("t", empty, true), "messages are still arriving")
	assert.True(t, g.expect("t", empty, true))
	assert.Empty(t, g.toPoll(false))
}

// The test server rolls no ledger over, so the test moves the expected entry to an earlier ledger.
func TestBroadcast_WarnsOfGapAndNotOfBacklog(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, "")
	j := newJournal()
	b := v.broker()
	c := open(t, &Subscription{Broker: b, Topic: topic, SubscriptionName: "cache", Broadcast: true}, j)
	p := &Publisher{Broker: b, Topic: topic}
	gaps := c.gaps
	n := 4 * max(cap(c.messages), c.set.receiverQueue())
	for i := range n {
		publish(t, p, strconv.Itoa(i)) // one entry each
	}
	await(t, "the last entry is not polled", func() bool { return len(gaps.toPoll(false)) == 1 })
	take(t, c, n)
	await(t, "the last entry is still expected", func() bool { return len(gaps.toPoll(false)) == 0 })
	assert.Empty(t, j.warnings())

	gaps.mu.Lock()
	for _, progress := range gaps.topics {
		progress.expected = []entryID{{progress.received.ledger - 1, 0}}
	}
	gaps.mu.Unlock()
	publish(t, p, "after the gap")
	take(t, c, 1)
	assert.Contains(t, j.warnings(), "fell behind and missed messages")
}
