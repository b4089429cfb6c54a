package countcache

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// table is a queue whose running rows come first.
type table struct {
	Cache
	running, ready int
	scans          int // queries that read beyond the head
}

func (q *table) query(limit int) (Counts, error) {
	if limit > headRows {
		q.scans++
	}
	running := min(q.running, limit)
	return Counts{"running": running, "ready": min(q.ready, limit-running)}, nil
}

func (q *table) count(t *testing.T, ctx context.Context) (running, ready int) {
	counts, err := q.Count(ctx, "key", q.query)
	require.NoError(t, err)
	return counts["running"], counts["ready"]
}

func TestCount_IsReusedInProportionToItsSize(t *testing.T) {
	for rows, reused := range map[int]time.Duration{5000: 6 * time.Second, 50_000: time.Minute, 2_000_000: 2 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			q := &table{ready: rows}
			ctx, usage := Allow(t.Context())
			began := time.Now()
			q.count(t, ctx)
			assert.Zero(t, usage.Oldest())

			time.Sleep(reused - time.Millisecond)
			q.ready = 2000
			_, ready := q.count(t, ctx)
			assert.Equal(t, min(rows, Limit), ready)
			assert.Equal(t, began, usage.Oldest())
			assert.Equal(t, 1, q.scans)

			time.Sleep(time.Millisecond)
			_, ready = q.count(t, ctx)
			assert.Equal(t, 2000, ready)
		})
	}
}

func TestCount_KeepsTheHeadCurrent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &table{running: 3, ready: 49_997}
		ctx, _ := Allow(t.Context())
		q.count(t, ctx)
		q.running = 8
		running, ready := q.count(t, ctx)
		assert.Equal(t, []int{8, 49_992}, []int{running, ready})

		q.ready = 5
		ctx, usage := Allow(t.Context())
		_, ready = q.count(t, ctx)
		assert.Equal(t, 5, ready)
		assert.Zero(t, usage.Oldest())

		q.ready = 3000
		_, ready = q.count(t, ctx)
		assert.Equal(t, 3000, ready, "a new backlog does not get the count of the previous one")
	})
}

func TestCount_KeepsTheTotalIfRowsChangeBetweenItsQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &table{running: 8, ready: 2 * Limit}
		ctx, _ := Allow(t.Context())
		_, err := q.Count(ctx, "key", func(limit int) (Counts, error) {
			defer func() { q.running = 0 }()
			return q.query(limit)
		})
		require.NoError(t, err)
		running, ready := q.count(t, ctx)
		assert.Equal(t, []int{0, Limit}, []int{running, ready})
	})
}

func TestAllowCapped_ReusesOnlyRecentCountsAtTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := AllowCapped(t.Context(), time.Minute)
		q := &table{ready: Limit - 1}
		q.count(t, ctx)
		q.ready = Limit
		q.count(t, ctx)
		assert.Equal(t, 2, q.scans)
		time.Sleep(29 * time.Second)
		q.count(t, ctx)
		assert.Equal(t, 2, q.scans)
		time.Sleep(time.Second)
		q.count(t, ctx)
		assert.Equal(t, 3, q.scans)
	})
}

func TestCount_SharesAQueryAmongConcurrentCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := &table{ready: Limit}
		ctx, _ := Allow(t.Context())
		slow := func(limit int) (Counts, error) {
			time.Sleep(time.Duration(limit) * time.Microsecond)
			return q.query(limit)
		}
		var callers sync.WaitGroup
		for range 5 {
			callers.Go(func() {
				counts, err := q.Count(ctx, "key", slow)
				assert.NoError(t, err)
				assert.Equal(t, Limit, counts.Total())
			})
		}
		callers.Wait()
		assert.Equal(t, 1, q.scans)
	})
}

func TestCount_StoresNeitherAFailureNorAResultFromBeforeClear(t *testing.T) {
	for _, failure := range []error{nil, errors.New("timeout")} {
		q := &table{ready: Limit}
		ctx, _ := Allow(t.Context())
		_, err := q.Count(ctx, "key", func(limit int) (Counts, error) {
			counts, _ := q.query(limit)
			if limit == headRows {
				return counts, nil
			}
			if failure == nil {
				q.Clear()
			}
			return counts, failure
		})
		assert.Equal(t, failure, err)
		q.ready = 2000
		_, ready := q.count(t, ctx)
		assert.Equal(t, 2000, ready)
	}
}
