package settleotel_test

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/memtest"
)

func TestDepth_ReusesLargeCountsAndReportsTheirAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMeasured(t)
		q := &memtest.LargeQueue{Backlog: 2_000_000}
		m.Depth(settle.Place{Broker: "postgres", Queue: "jobs"}, func(ctx context.Context) (settle.Depth, error) { return q.Depth(ctx, "") })
		current := map[string]float64{"settle.depth jobs ready": 100_000}
		assert.Equal(t, current, m.points(t))
		for age := 15.0; age < 120; age += 15 {
			time.Sleep(15 * time.Second)
			assert.Equal(t, map[string]float64{"settle.depth jobs ready": 100_000, "settle.depth.staleness jobs": age}, m.points(t))
		}
		assert.EqualValues(t, 1, q.Scans.Load())
		time.Sleep(15 * time.Second)
		assert.Equal(t, current, m.points(t))
		assert.EqualValues(t, 2, q.Scans.Load())
	})
}

func TestDepth_PassesABlockedTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMeasured(t)
		m.Depth(settle.Place{Broker: "postgres", Queue: "locked"}, func(ctx context.Context) (settle.Depth, error) {
			<-ctx.Done()
			return settle.Depth{}, ctx.Err()
		})
		for i := range 10 {
			m.Depth(settle.Place{Broker: "postgres", Queue: fmt.Sprint("jobs", i)}, func(ctx context.Context) (settle.Depth, error) {
				time.Sleep(10 * time.Millisecond)
				return settle.Depth{Ready: new(1)}, ctx.Err()
			})
		}
		assert.Len(t, m.points(t), 10)
	})
}
