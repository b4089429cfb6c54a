package consume

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
)

// A row that is put off again and again comes back at pauses that grow from seconds to minutes, and claims
// leave it out from the time that they could see it again until it has been tried by itself.
func TestPausesGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o quarantine
		assert.Equal(t, never, o.next())
		assert.Empty(t, o.excluded())
		last := time.Duration(0)
		for range 20 {
			pause := o.pause(int64(7))
			assert.GreaterOrEqual(t, pause, last)
			last = pause
			assert.False(t, o.deferRow(int64(7), time.Now(), pause, false, 10))
			assert.Empty(t, o.excluded(), "the database keeps it from claims")
			assert.Empty(t, o.due(1))
			assert.Equal(t, pause, o.next())
			time.Sleep(pause)
			assert.Equal(t, []any{int64(7)}, o.excluded(), "it would take others with it")
			assert.Equal(t, []any{int64(7)}, o.due(1))
			assert.Empty(t, o.due(1), "one tries it")
			assert.Equal(t, []any{int64(7)}, o.excluded())
		}
		assert.Equal(t, maxPause, last)
		o.free([]any{int64(7)})
		assert.Empty(t, o.excluded(), "it is a delivery like any other")
		assert.Equal(t, maxPause, o.pause(int64(7)), "until it is settled nobody knows whether it is refused again")
		o.forget(int64(7))
		assert.Equal(t, minPause, o.pause(int64(7)))
	})
}

// What a process knows of refused rows is bounded: the one that is tried next goes first.
func TestOddRowsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o quarantine
		for id := range int64(3) {
			assert.False(t, o.deferRow(id, time.Now(), minPause, true, 3))
			time.Sleep(time.Millisecond)
		}
		assert.True(t, o.deferRow([]byte("x"), time.Now(), minPause, true, 3), "it tells that there are too many")
		assert.ElementsMatch(t, []any{int64(1), int64(2), []byte("x")}, o.excluded())
	})
}

// Their pauses grow all the same, and while there is no room for rows that nothing else keeps from claims, those take their time.
func TestPausesGrowBeyondTheBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var o quarantine
		last := time.Duration(0)
		for range 5 {
			for id := range int64(10) {
				last = o.pause(id)
				o.deferRow(id, time.Now(), last, false, 3)
			}
		}
		assert.Equal(t, minPause<<4, last)
		assert.False(t, o.overflows())
		for id := range int64(10) {
			o.deferRow(id, time.Now(), last, true, 3)
		}
		assert.True(t, o.overflows())
		time.Sleep(minPause)
		assert.False(t, o.overflows())
	})
}
