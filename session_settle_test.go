package settle

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStepAfterFailure_DependsOnErrorAndPhase(t *testing.T) {
	unavailable := errors.New("connection refused")
	rejected := fmt.Errorf("ack: %w", &RefusedError{Reason: "a constraint"})
	type steps [phaseLost + 1]settleStep // open, stopping, closing, lost
	final := steps{stepResolve, stepResolve, stepResolve, stepResolve}
	for _, c := range []struct {
		name   string
		err    error
		action Action
		want   steps
	}{
		{"unavailable", unavailable, ActionAck, steps{stepRetry, stepRetry, stepUnfinished, stepLost}},
		{"unavailable release", unavailable, ActionRelease, steps{stepRetry, stepRetry, stepUnfinished, stepLost}},
		{"rejected", rejected, ActionAck, steps{stepPark, stepPark, stepLeaveRejected, stepLost}},
		{"rejected release", rejected, ActionRelease, steps{stepPark, stepResolve, stepLeaveRejected, stepLost}},
		{"rejected and deferred", &RefusedError{PutOff: true}, ActionAck, final},
		{"rejected permanently", Permanent(rejected), ActionAck, final},
		{"permanent", Permanent(unavailable), ActionAck, final},
		{"lease lost", ErrLeaseLost, ActionAck, final},
		{"session lost", ErrSessionLost, ActionAck, final},
	} {
		var got steps
		for phase := range got {
			got[phase] = stepAfterFailure(c.err, c.action, sessionPhase(phase))
		}
		if got != c.want {
			t.Errorf("%s: steps by phase = %v, want %v", c.name, got, c.want)
		}
	}
}

func TestSessionPhase_IsTheLatestReached(t *testing.T) {
	for _, c := range []struct {
		noParking, closing, lost bool
		want                     sessionPhase
	}{
		{false, false, false, phaseOpen},
		{true, false, false, phaseStopping},
		{false, true, false, phaseClosing},
		{true, true, false, phaseClosing},
		{false, false, true, phaseLost},
		{true, false, true, phaseLost},
		{false, true, true, phaseLost},
		{true, true, true, phaseLost},
	} {
		var s session
		s.noParking.Store(c.noParking)
		s.closing.Store(c.closing)
		s.isLost.Store(c.lost)
		if got := s.phase(); got != c.want {
			t.Errorf("%+v: phase = %d", c, got)
		}
	}
}

func TestSettleQueue_BlocksWhenFullAndEmptiesAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s settleQueue
		s.init(2)
		assert.True(t, s.put(new(Delivery)))
		assert.True(t, s.put(new(Delivery)))
		put := make(chan bool)
		go func() { put <- s.put(new(Delivery)) }()
		synctest.Wait()
		assert.True(t, s.force(new(Delivery)), "force does not wait")
		into := make([]*Delivery, 2)
		assert.Equal(t, 2, s.take(into))
		assert.True(t, <-put, "put waits for space")
		go func() { put <- s.put(new(Delivery)) }()
		synctest.Wait()
		s.close()
		assert.False(t, <-put)
		assert.False(t, s.force(new(Delivery)))
		assert.Equal(t, 2, s.take(into), "queued deliveries can be taken after close")
		assert.Equal(t, 0, s.take(into))
	})
}

// With Traits.Gather, deliveries that finish far apart are settled immediately. Those that finish
// close together wait until Gather of them are ready or gatherTime has passed.
func TestSettleQueue_GathersFrequentSettlements(t *testing.T) {
	settledAfter := func(f *fakeSource, ids ...string) int {
		for _, id := range ids {
			f.session(1).incoming <- deliveries(id)
			synctest.Wait()
		}
		return len(f.session(1).settlements())
	}
	withRuntime(t, Traits{Gather: 3, Settlers: 2}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
		assert.Equal(t, 2, settledAfter(f, "a", "b"), "the first two are settled immediately, and start the gathering")
		assert.Equal(t, 2, settledAfter(f, "c", "d"), "too few")
		assert.Equal(t, 5, settledAfter(f, "e"), "enough")
		assert.Len(t, f.session(1).settleCalls(), 3)
		assert.Equal(t, 5, settledAfter(f, "f"))
		time.Sleep(gatherTime)
		synctest.Wait()
		assert.Equal(t, 6, settledAfter(f), "it has waited long enough")
		assert.Equal(t, 7, settledAfter(f, "g", "h"), "after a lone settlement, the next one does not wait")
		require.NoError(t, r.stop())
		assert.Equal(t, 8, settledAfter(f), "a drain leaves none behind")
	})
	withRuntime(t, Traits{Gather: 3}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		for i, id := range []string{"a", "b", "c", "d"} {
			assert.Equal(t, i+1, settledAfter(f, id), "they are too far apart")
			time.Sleep(gatherGap)
		}
	})
	withRuntime(t, Traits{Gather: 3}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		assert.Equal(t, 2, settledAfter(f, "a", "b", "c"))
		time.Sleep(2 * gatherGap)
		assert.Equal(t, 5, settledAfter(f, "d", "e", "f"), "three in two gaps are close on average, so that the next waits")
	})
	withRuntime(t, Traits{Gather: 3}, Options{Lane: func(*Delivery) string { return "one" }}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		assert.Equal(t, 3, settledAfter(f, "a", "b", "c"), "gathering is off with lanes")
	})
}

func TestSettle_RetriesTemporaryFailure(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		failures := 3
		c := f.session(1)
		c.onSettle(func(batch []Settlement) {
			for i := range batch {
				if batch[i].Delivery.ID == "a" && failures > 0 {
					failures--
					batch[i].Err = errTest
				}
			}
		})
		c.incoming <- deliveries("a", "b")
		synctest.Wait()
		assert.Equal(t, []string{"b ack"}, actions(c.settlements()), "the others do not wait for it")
		time.Sleep(time.Minute)
		assert.Equal(t, []string{"b ack", "a ack"}, actions(c.settlements()))
		assert.Len(t, seen.noticesOf(NoticeSettleFailed), 3)
		assert.Len(t, seen.results(), 2, "each delivery is reported once")
	})
}

func TestSettle_DoesNotRetryFinalError(t *testing.T) {
	for _, refusal := range []error{Permanent(errTest), ErrLeaseLost, fmt.Errorf("wrapped: %w", ErrSessionLost)} {
		withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
			c := f.session(1)
			c.onSettle(func(batch []Settlement) { batch[0].Err = refusal })
			c.incoming <- deliveries("a")
			time.Sleep(time.Hour)
			assert.Len(t, c.settleCalls(), 1)
			require.Len(t, seen.results(), 1)
			assert.Equal(t, refusal, seen.results()[0].Err)
		})
	}
}
