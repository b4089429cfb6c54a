package throttle

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestGate_AllowsOnePerInterval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Gate
		assert.True(t, g.Allow(time.Minute))
		<-time.After(time.Minute - 1)
		assert.False(t, g.Allow(time.Minute))
		<-time.After(1)
		assert.True(t, g.Allow(time.Minute), "a suppressed event does not extend the interval")
		assert.False(t, g.Allow(time.Minute))
		g.Reset()
		assert.True(t, g.Allow(time.Minute))
	})
}

func TestKeyed_CountsAndThrottlesEachKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var k Keyed
		add := func(key string, n int) string {
			return fmt.Sprint(k.Add(key, n, Limits{Interval: time.Minute, MaxKeys: 2, Overflow: "other"}))
		}
		assert.Equal(t, "2 true", add("a", 2))
		assert.Equal(t, "3 false", add("a", 1))
		assert.Equal(t, "1 true", add("b", 0))
		assert.Equal(t, "1 true", add("c", 1))
		assert.Equal(t, "2 false", add("d", 1), "keys beyond MaxKeys share one entry")
		assert.Len(t, k.byKey, 3)
		<-time.After(time.Minute)
		assert.Equal(t, "4 true", add("a", 1))
	})
}
