package pulsar

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// While a topic is not writable, the copier tries one copy at a time with exponential backoff. It
// sends one notice when the outage begins and one when it ends.
func TestCopier_BacksOffWhileTopicIsUnwritable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var notices []settle.NoticeKind
		k := newCopier(&consumer{notify: func(n settle.Notice) { notices = append(notices, n.Kind) }})
		h := &copyGroup{to: newSender(new(Broker), client.ProducerOptions{Topic: "t"})}
		broken := errors.New("it is full")
		trying, err := k.admit(h.to)
		assert.False(t, trying)
		assert.NoError(t, err, "no outage has been recorded yet")
		k.recordResult(h, false, broken)
		assert.Equal(t, []settle.NoticeKind{settle.NoticeBlocked}, notices)

		tries := 0
		start := time.Now()
		for time.Since(start) < 10*time.Second && tries < 1000 {
			trying, err := k.admit(h.to)
			if !trying {
				assert.ErrorIs(t, err, broken)
				time.Sleep(minPause / 10)
				continue
			}
			tries++
			again, err := k.admit(h.to)
			assert.False(t, again, "only one copy is tried at a time")
			assert.ErrorIs(t, err, broken)
			k.recordResult(h, true, broken)
		}
		assert.GreaterOrEqual(t, tries, 10)
		assert.LessOrEqual(t, tries, 15)
		assert.Len(t, notices, 1, "the outage is reported once")

		time.Sleep(maxPause)
		trying, err = k.admit(h.to)
		assert.True(t, trying)
		assert.NoError(t, err)
		k.recordResult(h, true, nil) // only that message was rejected, so the outage continues
		time.Sleep(maxPause)
		trying, _ = k.admit(h.to)
		assert.True(t, trying)
		h.confirmed = []int{0}
		k.recordResult(h, true, nil)
		assert.Equal(t, []settle.NoticeKind{settle.NoticeBlocked, settle.NoticeUnblocked}, notices)
		trying, err = k.admit(h.to)
		assert.False(t, trying)
		assert.NoError(t, err)
	})
}

// A send's timeout grows with its own size and with the size of the sends ahead of it.
func TestSender_TimeoutGrowsWithPendingBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSender(new(Broker), client.ProducerOptions{Topic: "t"})
		i := &producerState{pending: make(map[*sendResult]struct{})}
		enter := func(size int) *sendResult {
			c := &sendResult{done: make(chan struct{}), sentAt: time.Now(), size: size}
			require.True(t, s.addPending(i, c))
			return c
		}
		large := enter(100 << 20)
		small := enter(1)
		time.Sleep(10 * time.Minute)
		assert.False(t, large.stalled(copyTimeout))
		assert.False(t, small.stalled(copyTimeout), "it is queued behind the large send")
		s.removePending(i, large)
		next := enter(1)
		time.Sleep(copyTimeout + time.Second)
		assert.True(t, next.stalled(copyTimeout))
		time.Sleep(time.Hour)
		assert.True(t, large.stalled(copyTimeout), "a large send times out eventually")
	})
}

// A response that arrives after its caller has given up is kept for the next caller. An error is
// not kept, so the next caller repeats the request.
func TestFuture_KeepsLateResultButNotError(t *testing.T) {
	b := brokerAt(t, nil, unusedAddress(t))
	asked := 0
	answers := make(chan error)
	var q *future[int]
	ask := func(context.Context) (int, error) {
		asked++
		return asked, <-answers
	}
	gone, cancel := context.WithCancel(t.Context())
	cancel()
	for range 2 {
		_, err := awaitFuture(gone, b, &q, ask)
		require.ErrorIs(t, err, context.Canceled)
	}
	answers <- errFault
	_, err := awaitFuture(t.Context(), b, &q, ask)
	require.ErrorIs(t, err, errFault)
	_, err = awaitFuture(gone, b, &q, ask)
	require.ErrorIs(t, err, context.Canceled)
	answers <- nil
	for range 2 {
		n, err := awaitFuture(t.Context(), b, &q, ask)
		require.NoError(t, err)
		assert.Equal(t, 2, n)
	}
}
