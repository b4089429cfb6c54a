package consume

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// asleep runs a sleep of the given length and returns how long it lasted and
// whether the sleeper was told.
func asleep(s *sleeper, length time.Duration) (time.Duration, bool, error) {
	start := time.Now()
	told, err := s.sleep(context.Background(), nil, start.Add(length))
	return time.Since(start), told, err
}

func TestASleeperSleepsUntilItsTimeOrUntilItIsTold(t *testing.T) {
	for _, c := range []struct {
		name  string
		wakes map[time.Duration]time.Duration // at which time: to look after how long
		lasts time.Duration
		told  bool
	}{
		{"nobody tells it", nil, time.Hour, false},
		{"told to look now", map[time.Duration]time.Duration{time.Minute: 0}, time.Minute, true},
		{"told to look later", map[time.Duration]time.Duration{time.Minute: 2 * time.Minute}, 3 * time.Minute, true},
		{"told to look after its time", map[time.Duration]time.Duration{time.Minute: 3 * time.Hour}, time.Hour, false},
		{"told twice, the sooner counts", map[time.Duration]time.Duration{time.Minute: 30 * time.Minute, 2 * time.Minute: time.Minute}, 3 * time.Minute, true},
		{"told twice, the first counts", map[time.Duration]time.Duration{time.Minute: time.Minute, 90 * time.Second: 30 * time.Minute}, 2 * time.Minute, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var h hub
				s := newSleeper()
				l := schema.QueueKey{Table: "t"}
				h.join(l, s)
				for at, after := range c.wakes {
					time.AfterFunc(at, func() { h.wake(l, after) })
				}
				lasted, told, err := asleep(s, time.Hour)
				assert.NoError(t, err)
				assert.Equal(t, c.lasts, lasted)
				assert.Equal(t, c.told, told)
			})
		})
	}
}

// A consumer whose looks take longer than a Poll is told of the next before each sleep.
func TestASleeperThatIsAlwaysToldToLookEnds(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	s := newSleeper()
	later := time.Now().Add(time.Hour)
	s.pollNow()
	_, err := s.sleep(ended, nil, later)
	assert.ErrorIs(t, err, context.Canceled)
	s.pollNow()
	_, err = s.sleep(t.Context(), ended.Done(), later)
	assert.ErrorIs(t, err, errStopped)
}

func TestASleeperDoesNotMissWhatItIsToldWhileAwake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h hub
		s := newSleeper()
		l := schema.QueueKey{Table: "t"}
		h.join(l, s)
		s.clear()
		h.wake(l, 0) // while a claim is under way
		lasted, told, _ := asleep(s, time.Hour)
		assert.True(t, told)
		assert.Zero(t, lasted)
		s.clear() // the claim that follows
		lasted, told, _ = asleep(s, time.Hour)
		assert.False(t, told)
		assert.Equal(t, time.Hour, lasted)

		h.wake(l, time.Minute)
		s.clear() // a claim before that time leaves it standing
		lasted, told, _ = asleep(s, time.Hour)
		assert.True(t, told)
		assert.Equal(t, time.Minute, lasted)
	})
}

func TestASleeperHearsOfItsOwnQueueOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h hub
		s := newSleeper()
		h.join(schema.QueueKey{Table: "t", Group: "a"}, s)
		h.wake(schema.QueueKey{Table: "t", Group: "b"}, 0)
		h.wake(schema.QueueKey{Table: "u", Group: "a"}, 0)
		_, told, _ := asleep(s, time.Minute)
		assert.False(t, told)
		h.leave(schema.QueueKey{Table: "t", Group: "a"}, s)
		h.wake(schema.QueueKey{Table: "t", Group: "a"}, 0)
		_, told, _ = asleep(s, time.Minute)
		assert.False(t, told)
		assert.Empty(t, h.sleepers)
	})
}

// A row of a transaction that nobody tells the end of is looked for after twice the time each time, until a Poll would find it.
func TestARowThatIsNotCommittedYetIsLookedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poll = 500 * time.Millisecond
		var h hub
		s := newSleeper()
		l := schema.QueueKey{Table: "t"}
		h.join(l, s)
		put := time.Now().Add(200 * time.Millisecond)
		time.AfterFunc(time.Until(put), func() { h.expect(l) })
		var looks []int64
		for time.Since(put) < 3*poll {
			_, told, err := asleep(s, poll)
			assert.NoError(t, err)
			assert.False(t, told)
			looks = append(looks, time.Since(put).Milliseconds())
		}
		assert.Equal(t, []int64{1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1012, 1512}, looks)
	})
}

// Many transactions, one right after the other, do not put off the look for the first.
func TestTransactionsDoNotPutOffTheLookForThoseBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h hub
		s := newSleeper()
		l := schema.QueueKey{Table: "t"}
		h.join(l, s)
		go func() {
			for range 1000 {
				time.Sleep(firstPoll / 4)
				h.expect(l)
			}
		}()
		lasted, _, err := asleep(s, time.Hour)
		assert.NoError(t, err)
		assert.Equal(t, firstPoll/4+firstPoll, lasted)
		time.Sleep(time.Second)
	})
}

func TestASleepEndsWithItsContextAndWithStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(context.Background())
		time.AfterFunc(time.Second, cancel)
		_, err := newSleeper().sleep(ctx, nil, time.Now().Add(time.Hour))
		assert.ErrorIs(t, err, context.Canceled)
		stop := make(chan struct{})
		time.AfterFunc(time.Second, func() { close(stop) })
		_, err = newSleeper().sleep(context.Background(), stop, time.Now().Add(time.Hour))
		assert.ErrorIs(t, err, errStopped)
	})
}

// Who tells of a row tells of that alone, unless it says that more may come: then it is looked for.
func TestOneLookForARowThatIsToldOf(t *testing.T) {
	for more, lasts := range map[bool]time.Duration{false: time.Hour, true: firstPoll} {
		synctest.Test(t, func(t *testing.T) {
			var all Shared
			s := newSleeper()
			all.hub.join(schema.QueueKey{Table: "t"}, s)
			all.WakeIf(more, func(_, table, _ string) bool { return table == "t" })
			lasted, told, err := asleep(s, time.Hour)
			assert.NoError(t, err)
			assert.True(t, told)
			assert.Zero(t, lasted)
			s.clear()
			lasted, _, err = asleep(s, time.Hour)
			assert.NoError(t, err)
			assert.Equal(t, lasts, lasted)
		})
	}
}

// What a transaction put there is looked for a few times, also by who sleeps until others say that there is something.
func TestLooksForATransactionEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSleeper()
		s.expectFor = notifiedPoll
		s.expect(time.Now())
		looks := 0
		ctx := t.Context()
		for began := time.Now(); time.Since(began) < 24*time.Hour; looks++ {
			_, err := s.sleep(ctx, nil, time.Now().Add(24*time.Hour))
			assert.NoError(t, err)
		}
		assert.Equal(t, 15, looks, "1 ms to 8 s, and one after a day")
	})
}
