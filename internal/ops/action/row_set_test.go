package action

import (
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestPackRows_KeepsExactlyItsRows(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for _, first := range []uint64{0, 1 << 62} {
		parts := make([]part, 2)
		has := make(map[string]bool)
		for i := range uint64(2000) {
			id := strconv.FormatUint(first+i, 10)
			n := random.IntN(3)
			if has[id] = n < len(parts); has[id] {
				parts[n].IDs = append(parts[n].IDs, id)
			}
		}
		set, err := unpackRows(packRows(parts))
		require.NoError(t, err)
		for id, want := range has {
			require.Equal(t, want, !set.lacks(id), id)
		}
	}
	assert.Empty(t, packRows([]part{{Part: Part{IDs: []string{"1", "a"}}}}))
	for _, damaged := range []string{"!", "AQ", "gA"} {
		_, err := unpackRows(damaged)
		assert.ErrorIs(t, err, errPackedRows, damaged)
	}
}
