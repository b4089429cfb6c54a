package purgepass

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	pageRows = 500
	ms       = time.Millisecond
)

// purge runs n transactions that take a fixed time plus a time per row, and returns their sizes. A
// transaction times out after 30 s.
func purge(s *Sizer, n int, fixed, perRow time.Duration) (sizes []int) {
	const timeout = 30 * time.Second
	for range n {
		rows := s.Rows(pageRows)
		sizes = append(sizes, rows)
		_, _ = s.Measure(func() (int64, error) {
			took := fixed + time.Duration(rows)*perRow
			time.Sleep(min(took, timeout))
			if took > timeout {
				return 0, context.DeadlineExceeded
			}
			return int64(rows), nil
		})
	}
	return sizes
}

func TestSizer_FollowsTheCostOfRows(t *testing.T) {
	type cost struct{ fixed, perRow time.Duration }
	fast := cost{ms, 0}
	slowRows := cost{0, 80 * ms}
	slowServer := cost{2 * time.Second, 0}
	for name, c := range map[string]struct {
		before, now cost // before is zero for a new Sizer
		pause       time.Duration
		want        []int
	}{
		"fast":                           {now: fast, want: []int{8, 256, 500, 500}},
		"slow rows":                      {now: slowRows, want: []int{8, 1, 12, 12}},
		"very slow rows":                 {now: cost{0, 3 * time.Second}, want: []int{8, 1, 2, 2}},
		"slow server":                    {now: slowServer, want: []int{8, 1, 16, 32, 64, 128, 256, 500}},
		"server becomes slow":            {before: fast, now: slowServer, want: []int{500, 1, 500, 500}},
		"server becomes slow in a pause": {before: fast, pause: time.Minute, now: cost{1200 * ms, 0}, want: []int{8, 1, 16, 32}},
		"rows become slow":               {before: fast, now: cost{0, 10 * ms}, want: []int{500, 1, 100, 100}},
		"rows time out":                  {before: fast, now: slowRows, want: []int{500, 1, 12, 12}},
		"rows become slow in a pause":    {before: fast, pause: time.Minute, now: slowRows, want: []int{8, 1, 12}},
		"rows become fast":               {before: slowRows, now: fast, want: []int{12, 384, 500}},
		"slow server after a pause":      {before: slowServer, pause: time.Hour, now: slowServer, want: []int{500, 500}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var s Sizer
				if c.before != (cost{}) {
					purge(&s, 15, c.before.fixed, c.before.perRow)
				}
				time.Sleep(c.pause)
				assert.Equal(t, c.want, purge(&s, len(c.want), c.now.fixed, c.now.perRow))
			})
		})
	}
}

// The time for one row was measured while every statement was slow.
func TestSizer_NoticesThatTheServerHasRecovered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Sizer
		require.Greater(t, purge(&s, 8, 2*time.Second, 80*ms)[7], 20)
		purge(&s, probeEvery, 0, 80*ms)
		assert.Equal(t, []int{12, 12}, purge(&s, 2, 0, 80*ms))
	})
}

func TestSizer_GrowsOnlyWithDeletedRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Sizer
		repeat := func(rows int64, err error) int {
			for range 10 {
				_, _ = s.Measure(func() (int64, error) { return rows, err })
			}
			return s.Rows(pageRows)
		}
		assert.Equal(t, firstRows, repeat(0, assert.AnError))
		assert.Equal(t, firstRows, repeat(0, nil), "another process has deleted the rows")
		assert.Equal(t, 3*maxGrowth, repeat(3, nil))
		assert.Equal(t, 3*maxGrowth, repeat(0, nil))
		assert.Equal(t, 3*maxGrowth, repeat(0, assert.AnError), "a prompt rejection says nothing about the size")
	})
}

func TestSplit_RepeatsNoPartThatHasSucceeded(t *testing.T) {
	s := Sizer{rows: 4}
	const protected = 6
	var parts [][]int
	deleteRange := s.Split(func(from, to int) error {
		parts = append(parts, []int{from, to})
		if from <= protected && protected < to {
			return assert.AnError
		}
		return nil
	})
	require.Error(t, deleteRange(0, 12))
	require.NoError(t, deleteRange(0, 3))
	require.NoError(t, deleteRange(3, 6))
	require.Error(t, deleteRange(6, 7))
	require.NoError(t, deleteRange(7, 12))
	assert.Equal(t, [][]int{{0, 4}, {4, 8}, {4, 6}, {6, 7}, {7, 11}, {11, 12}}, parts)
}
