package settle

import (
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/stretchr/testify/assert"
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
