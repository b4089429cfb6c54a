package countcache

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	pageWait = 100 * time.Millisecond
	scanTime = time.Second
)

// slowTable takes scanTime for any query beyond the head.
type slowTable struct {
	Cache
	rows, scans atomic.Int64
	failure     error
}

func newSlowTable(rows int64) *slowTable {
	q := new(slowTable)
	q.rows.Store(rows)
	return q
}

func (q *slowTable) scan(ctx context.Context) (int, error) {
	q.scans.Add(1)
	select {
	case <-time.After(scanTime):
		return int(q.rows.Load()), q.failure
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

func (q *slowTable) query(ctx context.Context, limit int) (Counts, error) {
	if limit == headRows {
		return Counts{"ready": min(int(q.rows.Load()), limit)}, nil
	}
	n, err := q.scan(ctx)
	return Counts{"ready": min(n, limit)}, err
}

// request counts as a page does: it waits for pageWait, and cancels its context when it ends.
func (q *slowTable) request(t *testing.T, key string) (int, *Usage, error) {
	began := time.Now()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ctx, usage := AllowUntil(ctx, began.Add(pageWait))
	counts, complete, err := q.CountUntil(ctx, key, q.query)
	assert.LessOrEqual(t, time.Since(began), pageWait)
	assert.Equal(t, !complete && err == nil, usage.Pending())
	return counts.Total(), usage, err
}

func TestCountUntil_ContinuesForTheNextCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newSlowTable(50_000)
		began := time.Now()
		for range 3 {
			n, usage, err := q.request(t, "key")
			require.NoError(t, err)
			assert.Equal(t, headRows, n)
			assert.True(t, usage.Pending())
		}
		time.Sleep(scanTime)
		n, usage, err := q.request(t, "key")
		require.NoError(t, err)
		assert.Equal(t, 50_000, n)
		assert.Equal(t, began, usage.Oldest())
		assert.EqualValues(t, 1, q.scans.Load())

		q.rows.Store(60_000)
		time.Sleep(maxAge)
		n, usage, _ = q.request(t, "key")
		assert.Equal(t, 50_000, n, "an outdated count is better than the head")
		assert.Equal(t, began, usage.Oldest())
		time.Sleep(scanTime)
		n, _, _ = q.request(t, "key")
		assert.Equal(t, 60_000, n)

		time.Sleep(maxStale)
		n, _, _ = q.request(t, "key")
		assert.Equal(t, headRows, n)
		time.Sleep(scanTime)
	})
}

func TestCountUntil_ReportsAFailureAfterTheDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newSlowTable(50_000)
		q.failure = errors.New("statement timeout")
		_, _, err := q.request(t, "key")
		require.NoError(t, err)
		time.Sleep(scanTime)
		_, _, err = q.request(t, "key")
		assert.Equal(t, q.failure, err)
		time.Sleep(scanTime)
	})
}

func TestCountUntil_QueuesItsScansWithoutDelayingOtherCallers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newSlowTable(Limit)
		for i := range 5 {
			q.request(t, fmt.Sprint(i))
		}
		assert.EqualValues(t, 1, q.scans.Load())

		began := time.Now()
		ctx, _ := Allow(t.Context())
		counts, complete, err := q.CountUntil(ctx, "4", q.query)
		require.NoError(t, err)
		assert.True(t, complete)
		assert.Equal(t, Limit, counts.Total())
		assert.Equal(t, scanTime, time.Since(began))

		ctx, _ = AllowUntil(t.Context(), time.Now().Add(scanTime+pageWait))
		_, complete, _ = q.Uncapped(ctx, "backlog", q.scan)
		assert.True(t, complete)

		time.Sleep(5 * scanTime)
		assert.EqualValues(t, 6, q.scans.Load())
	})
}

func TestUncapped_IsCachedOnlyForPagesAndForTwoMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := newSlowTable(5 * Limit)
		page := func() int {
			ctx, _ := AllowUntil(t.Context(), time.Now().Add(2*scanTime))
			n, _, err := q.Uncapped(ctx, "key", q.scan)
			require.NoError(t, err)
			return n
		}
		assert.Equal(t, 5*Limit, page())
		q.rows.Store(4 * Limit)
		n, _, err := q.Uncapped(t.Context(), "key", q.scan)
		require.NoError(t, err)
		assert.Equal(t, 4*Limit, n)
		assert.Equal(t, 5*Limit, page())
		time.Sleep(maxAge)
		assert.Equal(t, 4*Limit, page())
	})
}
