package consume

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// timeSleep sleeps for at most length. It returns the time slept and whether the sleeper was woken.
func timeSleep(s *sleeper, length time.Duration) (time.Duration, bool, error) {
	start := time.Now()
	woken, err := s.sleep(context.Background(), nil, start.Add(length))
	return time.Since(start), woken, err
}

func TestSleeper_SleepsUntilDeadlineOrWake(t *testing.T) {
	for _, c := range []struct {
		name  string
		wakes map[time.Duration]time.Duration // the time of each wake call, and the delay that it requests
		lasts time.Duration
		woken bool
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
				lasted, woken, err := timeSleep(s, time.Hour)
				assert.NoError(t, err)
				assert.Equal(t, c.lasts, lasted)
				assert.Equal(t, c.woken, woken)
			})
		})
	}
}

// A consumer whose polls take longer than Poll has a wake-up pending before every sleep.
func TestSleeper_StopsDespitePendingWake(t *testing.T) {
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

func TestSleeper_KeepsWakeReceivedWhileAwake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h hub
		s := newSleeper()
		l := schema.QueueKey{Table: "t"}
		h.join(l, s)
		s.clear()
		h.wake(l, 0) // while a claim is under way
		lasted, woken, _ := timeSleep(s, time.Hour)
		assert.True(t, woken)
		assert.Zero(t, lasted)
		s.clear() // the claim that follows
		lasted, woken, _ = timeSleep(s, time.Hour)
		assert.False(t, woken)
		assert.Equal(t, time.Hour, lasted)

		h.wake(l, time.Minute)
		s.clear() // an earlier claim does not cancel the delayed wake-up
		lasted, woken, _ = timeSleep(s, time.Hour)
		assert.True(t, woken)
		assert.Equal(t, time.Minute, lasted)
	})
}

func TestSleeper_WakesOnlyForItsQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h hub
		s := newSleeper()
		h.join(schema.QueueKey{Table: "t", Group: "a"}, s)
		h.wake(schema.QueueKey{Table: "t", Group: "b"}, 0)
		h.wake(schema.QueueKey{Table: "u", Group: "a"}, 0)
		_, woken, _ := timeSleep(s, time.Minute)
		assert.False(t, woken)
		h.leave(schema.QueueKey{Table: "t", Group: "a"}, s)
		h.wake(schema.QueueKey{Table: "t", Group: "a"}, 0)
		_, woken, _ = timeSleep(s, time.Minute)
		assert.False(t, woken)
		assert.Empty(t, h.sleepers)
	})
}

// The sleeper cannot see when the publishing transaction commits. It polls at doubling intervals
// until they reach Poll.
func TestSleeper_PollsWithBackoffForUncommittedRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const poll = 500 * time.Millisecond
		var h hub
		s := newSleeper()
		l := schema.QueueKey{Table: "t"}
		h.join(l, s)
		put := time.Now().Add(200 * time.Millisecond)
		time.AfterFunc(time.Until(put), func() { h.expect(l) })
		var polls []int64
		for time.Since(put) < 3*poll {
			_, woken, err := timeSleep(s, poll)
			assert.NoError(t, err)
			assert.False(t, woken)
			polls = append(polls, time.Since(put).Milliseconds())
		}
		assert.Equal(t, []int64{1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1012, 1512}, polls)
	})
}

func TestSleeper_LaterTransactionsDoNotPostponePoll(t *testing.T) {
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
		lasted, _, err := timeSleep(s, time.Hour)
		assert.NoError(t, err)
		assert.Equal(t, firstPoll/4+firstPoll, lasted)
		time.Sleep(time.Second)
	})
}

func TestSleeper_EndsOnContextOrStop(t *testing.T) {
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

func TestWakeIf_PollsAgainOnlyIfMoreMayFollow(t *testing.T) {
	for more, lasts := range map[bool]time.Duration{false: time.Hour, true: firstPoll} {
		synctest.Test(t, func(t *testing.T) {
			var all database.Shared
			s := newSleeper()
			registryOf(&all).hub.join(schema.QueueKey{Table: "t"}, s)
			all.WakeIf(more, func(_, table, _ string) bool { return table == "t" })
			lasted, woken, err := timeSleep(s, time.Hour)
			assert.NoError(t, err)
			assert.True(t, woken)
			assert.Zero(t, lasted)
			s.clear()
			lasted, _, err = timeSleep(s, time.Hour)
			assert.NoError(t, err)
			assert.Equal(t, lasts, lasted)
		})
	}
}

// A sleeper that otherwise relies on notifications also polls for the row, but only a few times.
func TestSleeper_LimitsPollsForUncommittedRow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSleeper()
		s.expectFor = database.NotifiedPoll
		s.expect(time.Now())
		polls := 0
		ctx := t.Context()
		for began := time.Now(); time.Since(began) < 24*time.Hour; polls++ {
			_, err := s.sleep(ctx, nil, time.Now().Add(24*time.Hour))
			assert.NoError(t, err)
		}
		assert.Equal(t, 15, polls, "1 ms to 8 s, and one after a day")
	})
}
