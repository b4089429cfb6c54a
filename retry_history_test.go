package settle

import (
	"bytes"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRetryHistory_IsBoundedAndKeepsFrequentMessages(t *testing.T) {
	var r retryHistory
	d := &Delivery{ID: "a"}
	for i := range 10 * maxHistory {
		r.update(&Delivery{ID: strconv.Itoa(i)}, func(o *historyEntry) { o.retries++ })
		if i%100 == 0 {
			r.update(d, func(o *historyEntry) { o.retries++ })
		}
	}
	assert.LessOrEqual(t, len(r.current)+len(r.previous), 2*maxHistory)
	assert.InDelta(t, maxHistory/10, r.get(d).retries, 1, "a frequently retried message is kept")
	r.forget(d)
	assert.Zero(t, r.get(d))
}

// An entry for a message that finished in another process expires, so that acks stop paying for a
// lookup.
func TestRetryHistory_Expires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r retryHistory
		retried := &Delivery{ID: "a"}
		acked := &Delivery{ID: "b"}
		r.update(retried, func(o *historyEntry) { o.retries++ })
		time.Sleep(historyTTL)
		r.forget(acked)
		assert.Equal(t, 1, r.get(retried).retries)
		time.Sleep(time.Second)
		r.forget(acked)
		assert.False(t, r.used.Load())
		assert.Zero(t, r.get(retried))
	})
}

// With MaxAttempts, the ack of a first attempt skips the history. Most acks are first attempts, and
// the history of a busy queue is rarely empty.
func TestRetryHistory_IsSkippedForFirstAttempt(t *testing.T) {
	withRuntime(t, Traits{}, Options{MaxAttempts: 3, DeadLetter: "dead"}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		remembered := &r.Subscriptions()[0].history
		for attempt, left := range map[int]int{1: 1, 2: 0} {
			ds := deliveries(strconv.Itoa(attempt))
			ds[0].Attempt = attempt
			remembered.update(ds[0], func(o *historyEntry) { o.retries++ })
			f.session(1).incoming <- ds
			synctest.Wait()
			assert.Equal(t, left, remembered.get(ds[0]).retries, "attempt %d", attempt)
		}
	})
}

// Acks compute the key of a message, so its cost must not grow with the size of the body.
func TestMessageKey_DoesNotHashWholeBody(t *testing.T) {
	body := bytes.Repeat([]byte("x"), 1<<20)
	other := slices.Clone(body)
	other[len(other)-1] = 'y'
	assert.Equal(t, messageKey(&Delivery{Body: body}), messageKey(&Delivery{Body: other}))
	assert.NotEqual(t, messageKey(&Delivery{Body: body}), messageKey(&Delivery{Body: body[1:]}))
	assert.NotEqual(t, messageKey(&Delivery{ID: "a", Body: body}), messageKey(&Delivery{ID: "b", Body: body}))
}
