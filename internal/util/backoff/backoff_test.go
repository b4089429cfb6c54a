package backoff

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestDouble_GrowsToTheLimit(t *testing.T) {
	for n, want := range map[int]time.Duration{-1: 3, 0: 3, 1: 6, 2: 12, 3: 24, 4: 25, 63: 25, math.MaxInt: 25} {
		assert.Equal(t, want, Double(3, 25, n), "n = %d", n)
	}
	assert.EqualValues(t, 2, Double(3, 2, 0), "first is over the limit")
	assert.EqualValues(t, math.MaxInt64, Double(time.Hour, math.MaxInt64, 40), "overflow")
	assert.Zero(t, Double(0, time.Second, 100))
}

func TestNext_DoublesOnce(t *testing.T) {
	assert.EqualValues(t, 6, Next(3, 7))
	assert.EqualValues(t, 7, Next(4, 7))
}
