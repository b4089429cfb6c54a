package settle

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func newIntake(limit int) *intake {
	q := new(intake)
	q.init()
	q.setLimit(limit)
	return q
}

// With concurrent receivers and workers, the deliveries in flight never exceed the limit, and none
// is lost or stuck.
func TestIntakeUnderLoad(t *testing.T) {
	const limit, total = 7, 20000
	q := newIntake(limit)
	var over atomic.Bool
	var left, inFlight atomic.Int64
	left.Store(total)
	var all sync.WaitGroup
	for range 3 {
		all.Go(func() {
			for {
				room := q.reserve(4, new(reservation), over.Load)
				if room == 0 {
					return
				}
				if n := inFlight.Add(int64(room)); n > limit {
					t.Errorf("%d in flight with a limit of %d", n, limit)
				}
				n := room
				if room > 1 {
					n-- // the source returns fewer than requested
				}
				items := make([]*Delivery, n)
				for i := range items {
					items[i] = new(Delivery)
				}
				inFlight.Add(int64(n - room))
				q.put(items, room-n)
			}
		})
	}
	for range 5 {
		all.Go(func() {
			into := make([]*Delivery, 1)
			for finished := 0; ; finished = 1 {
				if finished == 1 {
					inFlight.Add(-1)
				}
				if n, _ := q.next(finished, into); n == 0 {
					return
				}
				if left.Add(-1) == 0 {
					over.Store(true)
					q.wake()
					q.close()
				}
			}
		})
	}
	all.Wait()
	assert.LessOrEqual(t, left.Load(), int64(0))
}

func TestIntakeFill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newIntake(10)
		into := make([]*Delivery, 3)
		begin := time.Now()
		go func() {
			time.Sleep(time.Second)
			q.put(deliveries("a", "b"), 0)
		}()
		assert.Equal(t, 2, q.fill(into, 5*time.Second, never))
		assert.Equal(t, 5*time.Second, time.Since(begin), "it waits for the third")
		q.put(deliveries("a", "b", "c", "d"), 0)
		assert.Equal(t, 3, q.fill(into, time.Hour, never), "a full batch returns immediately")
		assert.Equal(t, 1, q.fill(into, 0, never), "no wait")
		go func() {
			time.Sleep(time.Second)
			q.close()
		}()
		assert.Equal(t, 0, q.fill(into, time.Hour, never), "closed")
	})
}

// Two partial batches together hold all the prefetch capacity. The second returns immediately,
// because nothing more can arrive while both wait.
func TestIntakeFill_DoesNotWaitWhenBatchesHoldAllCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newIntake(2)
		require.Equal(t, 2, q.reserve(2, new(reservation), never))
		q.put(deliveries("a", "b"), 0)
		var mine, other [4]*Delivery
		for _, into := range [][]*Delivery{mine[:1], other[:1]} {
			n, _ := q.next(0, into)
			require.Equal(t, 1, n)
		}
		begin := time.Now()
		waiting := make(chan int, 1)
		go func() { waiting <- q.fill(mine[1:], time.Hour, never) }()
		synctest.Wait()
		assert.Zero(t, q.fill(other[1:], time.Hour, never))
		assert.Zero(t, time.Since(begin), "nothing more can come")
		q.setExcess(1)
		assert.Zero(t, <-waiting, "an excess hold uses the remaining capacity")
		assert.Zero(t, time.Since(begin))
	})
}

func never() bool { return false }

// When a worker takes the last queued delivery, a waiting receiver wakes even if only one slot is
// free, because the other workers have nothing to do.
func TestIntake_WakesReceiverWhenEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newIntake(4)
		require.Equal(t, 4, q.reserve(4, new(reservation), never))
		ds := deliveries("a", "b", "of a's lane")
		var one [1]*Delivery
		q.put(ds[:2], 0)
		q.next(0, one[:])
		q.next(0, one[:])
		got := make(chan int, 1)
		go func() { got <- q.reserve(4, new(reservation), never) }()
		synctest.Wait()
		q.put(ds[2:], 0)
		q.next(1, one[:])
		synctest.Wait()
		assert.Len(t, got, 1, "the receiver wakes for the one free slot")
		q.setLimit(100)
		<-got
	})
}

func TestIntake_KeepsClaimsOfIdleWorkersTogether(t *testing.T) {
	const workers = 9
	q := newIntake(workers)
	q.setClaimRule(claimRuleFor(&Traits{Prefetch: workers, Receivers: 2, MaxReceive: workers}, &Registration{Workers: workers}))
	receive := func(want int) (end func()) {
		res := new(reservation)
		require.Equal(t, want, q.reserve(workers, res, func() bool { return false }))
		return func() {
			q.endReservation(want, res)
			q.put(deliveries(make([]string, want)...), 0)
		}
	}
	receive(workers)()

	one := make([]*Delivery, 1)
	q.next(0, one)
	for range workers - 2 { // one worker runs short handlers
		q.next(1, one)
		assert.Zero(t, q.free(), "deliveries are still queued")
	}
	q.next(1, one)
	end := receive(workers - 1)
	q.put(nil, 1)
	assert.Zero(t, q.free(), "one idle worker is not worth a second claim")
	end()
}

func TestClaimRule_DelaysNoOtherSource(t *testing.T) {
	r := &Registration{Workers: 9}
	assert.Zero(t, claimRuleFor(&Traits{Prefetch: 18, Receivers: 2, MaxReceive: 9}, r), "it prefetches")
	assert.Zero(t, claimRuleFor(&Traits{Prefetch: 9, Receivers: 1, MaxReceive: 9}, r), "it has one receiver")
	assert.Zero(t, claimRuleFor(&Traits{Prefetch: 9, Receivers: 9, MaxReceive: 1}, r).overlap, "each worker claims for itself")
}
