package kafka

import (
	"context"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// The stored format is a promise: never change these strings. Earlier releases read them as the same
// ledgers without the crashes.
func TestLedger_StoresCrashesAsPadding(t *testing.T) {
	for text, l := range map[string]ledger{
		"settle1:HABgg04lss0BgAA": {mark: 7, unclean: true},
		"settle1:HDBgg04lss0BgADBiAADigggAgA": {mark: 10, unclean: true, unfinished: []progress{
			{offset: 7, failures: 2, crashes: 2}, {offset: 8, failures: 2, crashes: 2}, {offset: 9, failures: 2, crashes: 12},
		}},
	} {
		encoded, _ := l.encode(ledgerNow, maxLedger)
		assert.Equal(t, text, encoded)
		decoded, _ := decodeLedger(7, text)
		assert.Equal(t, l, decoded)
	}
	for crashes := int32(2); crashes <= 14; crashes++ {
		l := ledger{mark: 2, unfinished: []progress{{failures: math.MaxInt32, snoozes: math.MaxInt32, crashes: crashes}, {offset: 1}}}
		text, _ := l.encode(ledgerNow, maxLedger)
		decoded, _ := decodeLedger(0, text)
		assert.Equal(t, l, decoded)
	}
}

// crash ends a session without another commit.
func (c *consumer) crash() {
	c.mu.Lock()
	defer c.unlock()
	c.lose(errHandler)
	c.dropAll()
}

// receiveCounted opens a session with MaxCrashes, and receives one first attempt for each expected count.
func (c *cluster) receiveCounted(s Subscription, want ...int) (*consumer, []*settle.Delivery) {
	c.t.Helper()
	opened, err := s.Open(c.ctx(), settle.Registration{MaxCrashes: 1, Logger: discard, Notify: func(settle.Notice) {}})
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = opened.Close(c.ctx()) })
	all := make([]*settle.Delivery, len(want))
	for i := range all {
		_, err := opened.Receive(c.ctx(), all[i:i+1])
		require.NoError(c.t, err)
		require.Equal(c.t, want[i], all[i].Crashes, "record %s", all[i].Body)
		require.Equal(c.t, 1, all[i].Attempt)
	}
	return opened.(*consumer), all
}

func (c *cluster) crash(session *consumer) {
	session.crash()
	require.NoError(c.t, session.Close(c.ctx()))
}

func TestCrashes_AreCountedAndCleanStopsAreNot(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := withRareCommits(c.subscription(1))
	c.fill(s.Topic, 0, 0, 4)
	session, _ := c.receiveCounted(s, 0, 0)
	require.NoError(t, session.Close(c.ctx()))
	session, _ = c.receiveCounted(s, 0, 0, 0, 0)
	c.crash(session)
	session, _ = c.receiveCounted(s, 1)
	require.NoError(t, session.Close(c.ctx()))
	session, got := c.receiveCounted(s, 1, 1, 1, 1)
	require.NoError(t, session.storeCrashes(c.ctx(), got[0], 2))
	c.crash(session)
	session, got = c.receiveCounted(s, 2, 2, 2, 2)
	require.NoError(t, session.storeCrashes(c.ctx(), got[0], 3))
	require.NoError(t, session.Close(c.ctx()))
	assert.ErrorIs(t, session.storeCrashes(c.ctx(), got[1], 3), settle.ErrSessionLost)

	session, got = c.receiveCounted(s, 2, 2, 2, 2)
	for _, d := range got {
		require.NoError(t, session.storeCrashes(c.ctx(), d, 3))
	}
	session.Settle(c.ctx(), []settle.Settlement{
		{Delivery: got[1], Verdict: settle.Verdict{Action: settle.ActionAck}},
		{Delivery: got[2], Verdict: settle.Verdict{Action: settle.ActionSnooze, Deferred: true}},
		{Delivery: got[3], Verdict: settle.Verdict{Action: settle.ActionSnooze}},
	})
	c.crash(session)
	session, _ = c.receiveCounted(s, 3, 2, 1)
	c.crash(session)

	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitSettled(3)
	v.stop()
	assert.Zero(t, v.deliveries()[0].Crashes, "without MaxCrashes")
	assert.Equal(t, "settle-consumed", c.committed(s, 0).Metadata)
}

func TestCrashes_DeferredRecordMovesToTheRetryTopicWithItsCount(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	c.fill(s.Topic, 0, 0, 1)
	session, _ := c.receiveCounted(s, 0)
	c.crash(session)
	s.RetryTopic = c.topic(1)
	s.LongDelay = time.Millisecond
	session, got := c.receiveCounted(s, 1)
	deferral := settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: s.LongDelay}
	session.Settle(c.ctx(), []settle.Settlement{{Delivery: got[0], Verdict: deferral}})
	_, err := session.Receive(c.ctx(), got)
	require.NoError(t, err)
	require.Equal(t, s.RetryTopic, recordOf(got[0]).Topic)
	assert.Equal(t, 1, got[0].Crashes)
	assert.Empty(t, got[0].Headers)
	require.NoError(t, session.storeCrashes(c.ctx(), got[0], 2))
	c.awaitCommitted(s, 0, 1)
	c.crash(session)
	c.receiveCounted(s, 2)
}

// The tests below share the runtime's limit on suspects, so they do not run in parallel.

func TestCrashes_OneCrashCostsFewCommits(t *testing.T) {
	for _, serial := range []bool{false, true} {
		c := newCluster(t)
		s := withRareCommits(c.subscription(1))
		s.OrderByPartition = serial
		all := c.fill(s.Topic, 0, 0, 1000)
		session, _ := c.receiveCounted(s, 0)
		c.crash(session)
		meter := c.meterCommits(&s)
		v := c.serve(s, settle.Options{MaxCrashes: 1, DeadLetter: c.topic(1)}, acknowledge)
		v.awaitSettled(1000)
		all = append(all, c.fill(s.Topic, 0, 1000, 1001)...)
		v.awaitSettled(1001)
		v.stop()
		require.Equal(t, all, v.handled())
		assert.Equal(t, 1, v.deliveries()[999].Crashes)
		assert.Zero(t, v.deliveries()[1000].Crashes, "it was published after the crash")
		assert.Less(t, meter.requests.Load(), int64(25))
		assert.Equal(t, "settle-consumed", c.committed(s, 0).Metadata)
	}
}

func TestCrashes_DeadLetterOnlyTheirCause(t *testing.T) {
	c := newCluster(t)
	s := c.subscription(1)
	s.OrderByKey = true
	for i := range 20 {
		c.produce(&kgo.Record{Topic: s.Topic, Key: fmt.Append(nil, i%4), Value: fmt.Append(nil, i)})
	}
	options := settle.Options{Workers: 4, MaxAttempts: 1, MaxCrashes: 1, DeadLetter: c.topic(1)}
	var sameKey events
	crashing := make(chan *consumer, 1)
	handle := func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if d.Key == "0" {
			sameKey.add("%s", d.Body)
		}
		if string(d.Body) == "0" {
			crashing <- d.Native.(*delivery).owner
			<-ctx.Done()
			return settle.Snooze(time.Hour)
		}
		return settle.Ack()
	}
	for range options.MaxCrashes + 3 {
		dying := c.serve(s, options, handle)
		select {
		case session := <-crashing:
			dying.cancel() // a runtime that lives on has only lost its session
			session.crash()
		case <-c.ctx().Done():
			require.Fail(t, "the record is not redelivered")
		}
		require.NoError(t, dying.result())
	}
	v := c.serve(s, options, handle)
	c.awaitCommitted(s, 0, 20)
	v.stop()
	assert.Equal(t, []string{"0", "0", "0", "0", "4", "8", "12", "16"}, sameKey.await(c, 8))
	letters := c.records(options.DeadLetter)
	require.Len(t, letters, 1)
	assert.Equal(t, "0", string(letters[0].Value))
	assert.Contains(t, lastHeader(letters[0], settle.HeaderDeadCause), settle.ErrCrashed.Error())
}
