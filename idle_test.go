package settle

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// goroutines waits until all goroutines are blocked, and counts the receivers, workers and
// settlers.
func goroutines() string {
	synctest.Wait()
	stacks := make([]byte, 1<<20)
	all := string(stacks[:runtime.Stack(stacks, true)])
	count := func(name string) int { return strings.Count(all, "settle.(*"+name+"(") }
	return fmt.Sprintf("%d receivers, %d workers, %d settlers", count("session).receive"), count("worker).run"), count("session).runSettler"))
}

// A new subscription runs only its own goroutine and one receiver. The others start on demand.
func TestGoroutines_StartOnDemand(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome {
		time.Sleep(time.Second)
		return Ack()
	}
	withRuntime(t, Traits{Receivers: 2, Settlers: 2}, Options{Workers: 8}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		assert.Equal(t, "1 receivers, 0 workers, 0 settlers", goroutines())
		for i := range 3 {
			f.session(1).incoming <- deliveries("a")
			synctest.Wait()
			assert.Equal(t, fmt.Sprintf("1 receivers, %d workers, 0 settlers", i+1), goroutines())
			time.Sleep(time.Millisecond) // so that the handlers finish one at a time
		}
		time.Sleep(2 * time.Second)
		f.session(1).incoming <- deliveries("b")
		synctest.Wait()
		assert.Equal(t, "1 receivers, 3 workers, 1 settlers", goroutines(), "an idle worker is reused")
		f.session(1).incoming <- deliveries(strings.Split("0123456789012345678901234567890", "")...)
		synctest.Wait()
		assert.Equal(t, "2 receivers, 8 workers, 1 settlers", goroutines(), "a Receive that fills its buffer starts another receiver")
		assert.NoError(t, r.stop())
	})
}

// After a burst, the extra receivers and the settlers exit, and the workers stay. A second burst
// starts them again.
func TestGoroutines_ExitWhenIdle(t *testing.T) {
	f := newFake("queue", Traits{Receivers: 3, Settlers: 3, MaxReceive: 1, MaxSettle: 1})
	f.settle = func(_ context.Context, c *fakeConsumer, batch []Settlement) {
		time.Sleep(2 * idleAfter) // a session that has deliveries is not idle
		c.defaultSettle(batch)
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		for burst := 1; burst <= 2; burst++ {
			for _, id := range []string{"a", "b", "c"} {
				f.session(1).incoming <- deliveries(id)
				synctest.Wait()
			}
			time.Sleep(2 * idleAfter)
			assert.Equal(t, "3 receivers, 1 workers, 3 settlers", goroutines(), "busy")
			assert.Len(t, f.session(1).settlements(), 3*burst)
			time.Sleep(idleAfter)
			assert.Equal(t, "1 receivers, 1 workers, 0 settlers", goroutines(), "idle")
		}
		assert.Empty(t, seen.noticesOf(NoticeReceiveFailed), "stopping an extra receiver is not a receive failure")
	})
}

// An extra receiver exits when the session is idle, even if it is waiting for prefetch capacity.
// Capacity that it had reserved goes to the first receiver.
func TestGoroutines_ExtraReceiverExitsWhileWaitingForCapacity(t *testing.T) {
	withRuntime(t, Traits{Receivers: 2}, Options{Prefetch: 1}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		for n := 1; n <= 20; n++ { // either receiver may hold the only slot
			f.session(1).incoming <- deliveries("a")
			time.Sleep(2 * idleAfter)
			assert.Equal(t, "1 receivers, 1 workers, 0 settlers", goroutines())
			assert.Len(t, f.session(1).settlements(), n)
		}
	})
}
