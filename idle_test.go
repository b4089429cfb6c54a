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

// goroutines counts those of subscriptions, once all of them wait.
func goroutines() string {
	synctest.Wait()
	stacks := make([]byte, 1<<20)
	all := string(stacks[:runtime.Stack(stacks, true)])
	count := func(name string) int { return strings.Count(all, "settle.(*"+name+"(") }
	return fmt.Sprintf("%d receivers, %d workers, %d settlers", count("session).receive"), count("worker).run"), count("session).runSettler"))
}

// A subscription costs one goroutine each for itself and its receiver; others begin when there is something for them.
func TestGoroutinesBeginWithWork(t *testing.T) {
	handler := func(context.Context, *Delivery) Outcome {
		time.Sleep(time.Second)
		return Ack()
	}
	bubble(t, Traits{Receivers: 2, Settlers: 2}, Options{Workers: 8}, handler, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		assert.Equal(t, "1 receivers, 0 workers, 0 settlers", goroutines())
		for i := range 3 {
			f.session(1).incoming <- deliveries("a")
			synctest.Wait()
			assert.Equal(t, fmt.Sprintf("1 receivers, %d workers, 0 settlers", i+1), goroutines())
			time.Sleep(time.Millisecond) // so that they end one after the other
		}
		time.Sleep(2 * time.Second)
		f.session(1).incoming <- deliveries("b")
		synctest.Wait()
		assert.Equal(t, "1 receivers, 3 workers, 1 settlers", goroutines(), "who is idle is taken first")
		f.session(1).incoming <- deliveries(strings.Split("0123456789012345678901234567890", "")...)
		synctest.Wait()
		assert.Equal(t, "2 receivers, 8 workers, 1 settlers", goroutines(), "the source has all that there is room for")
		assert.NoError(t, r.stop())
	})
}

// However busy a queue has been, without deliveries it keeps its workers, and no more than it began with. It can be as busy again.
func TestAnIdleQueueKeepsNoGoroutinesButItsWorkers(t *testing.T) {
	f := newFake("queue", Traits{Receivers: 3, Settlers: 3, MaxReceive: 1, MaxSettle: 1})
	f.settle = func(_ context.Context, c *fakeConsumer, batch []Settlement) {
		time.Sleep(2 * idleAfter) // a session that has deliveries is not idle
		c.keep(batch)
	}
	bubbleOf(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		for burst := 1; burst <= 2; burst++ {
			for _, id := range []string{"a", "b", "c"} {
				f.session(1).incoming <- deliveries(id)
				synctest.Wait()
			}
			time.Sleep(2 * idleAfter)
			assert.Equal(t, "3 receivers, 1 workers, 3 settlers", goroutines(), "at work")
			assert.Len(t, f.session(1).done(), 3*burst)
			time.Sleep(idleAfter)
			assert.Equal(t, "1 receivers, 1 workers, 0 settlers", goroutines(), "idle")
		}
		assert.Empty(t, seen.noticed(NoticeReceiveFailed), "a receiver that is not needed has not failed")
	})
}

// A receiver that is not needed ends also if it waits for room, and leaves what it has to the first.
func TestTheFirstReceiverGoesOnAlone(t *testing.T) {
	bubble(t, Traits{Receivers: 2}, Options{Prefetch: 1}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		for n := 1; n <= 20; n++ { // either of the two may have the room
			f.session(1).incoming <- deliveries("a")
			time.Sleep(2 * idleAfter)
			assert.Equal(t, "1 receivers, 1 workers, 0 settlers", goroutines())
			assert.Len(t, f.session(1).done(), n)
		}
	})
}
