package driver

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/internal/runctx"
)

// hang starts n chores that keep their turn until ctx ends, and counts those that have begun.
func hang(ctx context.Context, turns *Turns, chore Chore, n int) *atomic.Int64 {
	begun := new(atomic.Int64)
	for range n {
		go func() {
			_, end := turns.Take(ctx, chore, 0)
			defer end()
			begun.Add(1)
			<-ctx.Done()
		}()
	}
	synctest.Wait()
	return begun
}

// waitFor returns how long a chore waits for its turn.
func waitFor(ctx context.Context, turns *Turns, chore Chore) time.Duration {
	began := time.Now()
	_, end := turns.Take(ctx, chore, 0)
	end()
	return time.Since(began)
}

func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func TestTurns_AdmitOneMoreForEachHungChore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := hang(t.Context(), NewTurns(16), Upkeep, 100)
		assert.EqualValues(t, 1, begun.Load())
		advance(2 * maxTurn)
		assert.EqualValues(t, 3, begun.Load())
	})
}

func TestTurns_DelayPollsOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := NewTurns(64)
		hang(t.Context(), turns, Poll, 1)
		assert.Equal(t, maxPollWait, waitFor(t.Context(), turns, Poll))
		advance(maxTurn)
		assert.Zero(t, waitFor(t.Context(), turns, Poll), "the hung poll has lost its turn")

		begun := hang(t.Context(), turns, Poll, 1+maxWaitingPolls)
		assert.EqualValues(t, 1, begun.Load())
		assert.Zero(t, waitFor(t.Context(), turns, Poll), "too many are waiting")
	})
}

func TestTurns_LeaveConnectionsForPollsAndRenewals(t *testing.T) {
	for size, want := range map[int]int64{0: 8, 3: 1, 4: 2, 16: 8} {
		synctest.Test(t, func(t *testing.T) {
			turns := NewTurns(size)
			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			upkeep := hang(ctx, turns, Upkeep, 100)
			advance(30 * time.Minute)
			assert.Zero(t, waitFor(ctx, turns, Poll))
			polls := hang(ctx, turns, Poll, 100)
			advance(20 * time.Minute)
			assert.Equal(t, want, upkeep.Load())
			assert.EqualValues(t, 1, polls.Load())
		})
	}
}

func TestTurns_SlowPurgesDelayOnlyEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := NewTurns(16)
		purges := hang(t.Context(), turns, Purge, 100)
		assert.Zero(t, waitFor(t.Context(), turns, Poll))
		assert.Equal(t, maxTurn, waitFor(t.Context(), turns, Upkeep))
		advance(time.Hour)
		assert.Zero(t, waitFor(t.Context(), turns, Upkeep))
		assert.EqualValues(t, 1, purges.Load())
	})
}

func TestTurns_LeaveMostOfATimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := NewTurns(16)
		hang(t.Context(), turns, Upkeep, 100)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		assert.Equal(t, 2500*time.Millisecond, waitFor(ctx, turns, Upkeep))
	})
}

func TestTurns_NestWithoutWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := NewTurns(16)
		ctx, end := turns.Take(t.Context(), Upkeep, 0)
		defer end()
		assert.Zero(t, waitFor(ctx, turns, Purge))
		assert.Equal(t, maxTurn, waitFor(runctx.Of(ctx), turns, Upkeep), "background work takes its own turn")
	})
}

func TestTurns_LimitIncludesOnlyTheWaitOfAPoll(t *testing.T) {
	for chore, want := range map[Chore]time.Duration{Poll: 1500 * time.Millisecond, Upkeep: 2 * time.Second, Purge: 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			turns := NewTurns(16)
			hang(t.Context(), turns, min(chore, Upkeep), 1)
			ctx, end := turns.Take(t.Context(), chore, 2*time.Second)
			defer end()
			deadline, _ := ctx.Deadline()
			assert.Equal(t, want, time.Until(deadline))
		})
	}
}

func TestTurns_EndWithTheLimitOfAStuckChore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		turns := NewTurns(16)
		_, end := turns.Take(t.Context(), Purge, time.Minute)
		defer end()
		assert.Equal(t, time.Minute, waitFor(t.Context(), turns, Purge))
	})
}

func TestTurns_UpkeepPassesAVeryLongLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		begun := hang(t.Context(), NewTurns(16), Upkeep, 1000)
		assert.EqualValues(t, 8, begun.Load())
	})
}

// A start that fits its deadline with the whole pool must still fit it.
func TestTurns_StartsUseTheWholePoolOnlyIfTheyWouldBeLate(t *testing.T) {
	const poolSize = 16
	for name, c := range map[string]struct {
		queues int
		each   time.Duration
		peak   int
	}{
		"few slow queues":   {queues: 5, each: 900 * time.Millisecond, peak: 1},
		"many fast queues":  {queues: 500, each: 10 * time.Millisecond, peak: 1},
		"many slow queues":  {queues: 208, each: 2 * time.Second, peak: poolSize},
		"thousands of them": {queues: 4320, each: 100 * time.Millisecond, peak: poolSize},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				turns := NewTurns(poolSize)
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				defer cancel()
				pool := make(semaphore, poolSize)
				used := make([]int, c.queues)
				var opening sync.WaitGroup
				for i := range used {
					opening.Go(func() {
						_, end := turns.Take(ctx, Start, 0)
						defer end()
						defer pool.acquire(ctx)()
						used[i] = len(pool)
						time.Sleep(c.each)
					})
				}
				opening.Wait()
				assert.NoError(t, ctx.Err())
				assert.Equal(t, c.peak, slices.Max(used))
			})
		})
	}
}
