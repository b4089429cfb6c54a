package settlemem

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLevels_KeepNoEmptyPriorities(t *testing.T) {
	var s levels
	const n = 1000
	for _, priority := range append(rand.Perm(n), math.MinInt, math.MaxInt) {
		m := &message{}
		m.Priority = priority
		s.of(priority).pushBack(m)
	}
	for i, want := range s.list() {
		require.Same(t, want, s.next())
		require.LessOrEqual(t, s.Len(), n+2-i)
		if i > 0 && i <= n {
			require.Equal(t, n-i, want.Priority)
		}
	}
	require.Nil(t, s.next())
	require.Len(t, s.byPriority, 1)
}
