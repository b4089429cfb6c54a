package postgres

import (
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

func TestMisfit_RejectsAHugeKeyWithLittleMemory(t *testing.T) {
	const size = 8 << 20
	random := rand.New(rand.NewPCG(1, 2))
	noise := make([]byte, size)
	for i := range noise {
		noise[i] = byte('!' + random.IntN(90))
	}
	column := schema.Column{Kind: schema.KindText, Charset: "UTF8", Bytes: 2600}
	for _, key := range []string{string(noise), strings.Repeat("a", size)} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		why := dialect{}.Misfit(column, key)
		runtime.ReadMemStats(&after)
		assert.Contains(t, why, "holds at most 2600 bytes")
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(size))
	}
	assert.Empty(t, dialect{}.Misfit(column, strings.Repeat("a", 10_000)), "the index compresses it")
}
