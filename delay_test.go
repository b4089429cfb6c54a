package settle

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHoldsAreDueInOrderAndNeverEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := make(map[*Delivery]time.Time)
		var mu sync.Mutex
		left := 500
		var h holdQueue
		h.epoch = time.Now()
		last := time.Time{}
		h.onDue = func(ds []*Delivery) {
			mu.Lock()
			defer mu.Unlock()
			for _, d := range ds {
				assert.Equal(t, due[d], time.Now(), "a hold must end exactly when it is due")
				assert.False(t, due[d].Before(last))
				last = due[d]
				left--
			}
		}
		for range 500 {
			d := new(Delivery)
			wait := rand.N(time.Minute) + 1
			mu.Lock()
			due[d] = time.Now().Add(wait)
			mu.Unlock()
			h.add(d, wait)
			time.Sleep(rand.N(10 * time.Millisecond))
		}
		time.Sleep(time.Minute)
		mu.Lock()
		assert.Zero(t, left)
		mu.Unlock()
		assert.Empty(t, h.close())
	})
}

func TestHoldQueue_CutOffReturnsLaterHolds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fired := make(chan []*Delivery, 1)
		h := holdQueue{epoch: time.Now(), onDue: func(ds []*Delivery) { fired <- ds }}
		near := new(Delivery)
		far := new(Delivery)
		h.add(far, time.Hour)
		h.add(near, time.Second)
		assert.Equal(t, []*Delivery{far}, h.cutOff(time.Now().Add(time.Minute)))
		assert.Equal(t, []*Delivery{near}, <-fired)
	})
}

func TestHoldQueue_CloseReturnsHoldsAndRejectsNewOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := holdQueue{epoch: time.Now(), onDue: func([]*Delivery) { t.Error("a closed hold fired") }}
		d := new(Delivery)
		h.add(d, time.Second)
		assert.Equal(t, []*Delivery{d}, h.close())
		assert.False(t, h.add(d, time.Second))
		time.Sleep(time.Hour)
	})
}

// A hold must cost at most 300 bytes in addition to its delivery.
func TestHoldSize(t *testing.T) {
	assert.LessOrEqual(t, 2*unsafe.Sizeof(hold{}), uintptr(300)) // a growing heap has up to twice the capacity it needs
}

func TestRetryAfter_ReportsUnsupportedDelay(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return RetryAfter(time.Hour, errTest) }
	for _, c := range []struct {
		traits Traits
		want   error
	}{{Traits{Delay: NoDelay}, ErrNoDelay}} {
		withRuntime(t, c.traits, Options{}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
			f.session(1).incoming <- deliveries("a", "b")
			synctest.Wait()
			assert.Equal(t, []string{"a retry", "b retry"}, actions(f.session(1).settlements()))
			notices := seen.noticesOf(NoticeDelayTooLong)
			require.Len(t, notices, 2, "each is counted")
			assert.Equal(t, time.Hour, notices[0].Delay)
			assert.True(t, errors.Is(notices[0].Err, c.want))
		})
	}
}

// Up to MaxHeld delayed retries use no prefetch capacity. Further ones do, so receiving stops until
// their delays end.
func TestHolds_ApplyBackpressureAboveMaxHeld(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome { return RetryAfter(time.Minute, errTest) }
	traits := Traits{MaxHeld: 5}
	withRuntime(t, traits, Options{Prefetch: 3}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		c := f.session(1)
		for i := range 20 {
			c.incoming <- deliveries(strconv.Itoa(i))
		}
		synctest.Wait()
		assert.Len(t, c.incoming, 20-5-3, "MaxHeld plus Prefetch are received")
		assert.Len(t, seen.noticesOf(NoticeHoldsFull), 1)
		time.Sleep(time.Minute)
		synctest.Wait()
		assert.Len(t, c.settlements(), 8)
		assert.Len(t, c.incoming, 20-16)
		time.Sleep(time.Hour)
		assert.Len(t, c.settlements(), 20)
	})
}
